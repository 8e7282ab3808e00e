//! The command of each later release shares a job with the present one.

use std::path::Path;

use tasklock_tests::{Shell, servers::built, status, text};

use crate::peer::Version;

/// Returns the exit status and the output.
async fn tasklock(shell: &Shell, program: &Path, words: &str) -> (i32, String) {
    let output = shell.program(program).args(words.split(' ')).output().await.unwrap();
    (status(&output), text(&output.stdout))
}

#[tokio::test]
async fn old_and_new_commands_share_a_job() {
    let (new, released): (_, Vec<_>) =
        (built("tasklock"), Version::released().iter().filter_map(Version::tasklock).collect());
    assert!(!released.is_empty(), "no release has a command");
    for old in &released {
        for (first, second, flag) in
            [(old, &new, ""), (&new, old, ""), (old, &new, " --at-most-once"), (&new, old, " --at-most-once")]
        {
            let shell = Shell::of_files();
            // Each expression has one tick in the past year.
            let once = async |program, day: u8, command| {
                tasklock(&shell, program, &format!("once job{flag} --cron 0\t0\t{day}\t1\t* -- {command}")).await
            };
            let (ran, done) = ((0, "ran\n".to_owned()), (0, String::new()));
            assert_eq!(
                [once(first, 2, "echo ran").await, once(second, 2, "echo ran").await],
                [ran.clone(), done.clone()]
            );
            assert_eq!(
                [once(second, 1, "echo ran").await, once(first, 1, "echo ran").await],
                [ran.clone(), done.clone()]
            );
            assert_eq!([once(first, 2, "echo ran").await, once(second, 2, "echo ran").await], [done.clone(), done]);
            assert_eq!(tasklock(&shell, second, "forget job --all").await.0, 0);

            assert_eq!(once(&new, 1, "false").await.0, 1);
            assert_eq!(tasklock(&shell, &new, "jobs --check --max-delay 400d").await.0, 1);
            assert_eq!(tasklock(&shell, old, "once job --every 1s -- echo ran").await, ran);
            assert_eq!(tasklock(&shell, &new, "jobs --check --max-delay 400d").await.0, 0);
            assert!(tasklock(&shell, old, "jobs").await.1.contains("\njob "));
        }
    }
}
