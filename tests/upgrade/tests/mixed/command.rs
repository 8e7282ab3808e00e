//! The command of the last release shares a job and shards with the present one.

use std::path::Path;

use tasklock_tests::{
    Shell, eventually,
    servers::{Server as _, built, mysql::MySql},
    status, text,
};

use crate::peer::Version;

/// Returns the exit status and the output.
async fn tasklock(shell: &Shell, program: &Path, words: &str) -> (i32, String) {
    let output = shell.program(program).args(words.split(' ')).output().await.unwrap();
    (status(&output), text(&output.stdout))
}

#[tokio::test]
async fn old_and_new_commands_share_a_job() {
    let (new, old) = (built("tasklock"), &Version::released_command());
    for (first, second, flag) in
        [(old, &new, ""), (&new, old, ""), (old, &new, " --at-most-once"), (&new, old, " --at-most-once")]
    {
        let shell = Shell::of_files();
        // Each expression has one tick in the past year.
        let once = async |program, day: u8, command| {
            tasklock(&shell, program, &format!("once job{flag} --cron 0\t0\t{day}\t1\t* -- {command}")).await
        };
        let (ran, done) = ((0, "ran\n".to_owned()), (0, String::new()));
        assert_eq!([once(first, 2, "echo ran").await, once(second, 2, "echo ran").await], [ran.clone(), done.clone()]);
        assert_eq!([once(second, 1, "echo ran").await, once(first, 1, "echo ran").await], [ran.clone(), done.clone()]);
        assert_eq!([once(first, 2, "echo ran").await, once(second, 2, "echo ran").await], [done.clone(), done]);
        assert_eq!(tasklock(&shell, second, "forget job --all").await.0, 0);

        assert_eq!(once(&new, 1, "false").await.0, 1);
        assert_eq!(tasklock(&shell, &new, "jobs --check --max-delay 400d").await.0, 1);
        assert_eq!(tasklock(&shell, old, "once job --every 1s -- echo ran").await, ran);
        assert_eq!(tasklock(&shell, &new, "jobs --check --max-delay 400d").await.0, 0);
        assert!(tasklock(&shell, old, "jobs").await.1.contains("\njob "));
    }
}

#[tokio::test]
async fn old_and_new_commands_obey_each_others_pauses() {
    let (new, old) = (&built("tasklock"), &Version::released_command());
    for (operator, cron) in [(old, new), (new, old)] {
        let shell = Shell::of_files();
        let once = async || tasklock(&shell, cron, "once job --every 1d -- echo ran").await;
        assert_eq!(tasklock(&shell, operator, "pause job --new").await.0, 0);
        assert_eq!(once().await, (0, String::new()));
        assert_eq!(tasklock(&shell, operator, "unpause job").await.0, 0);
        assert_eq!(once().await, (0, "ran\n".to_owned()));
        assert!(tasklock(&shell, operator, "jobs --runs").await.1.contains(": done on "));
    }
}

#[tokio::test]
async fn old_and_new_commands_pass_by_the_mark_of_mysql() {
    let (new, old) = (built("tasklock"), &Version::released_command());
    let server = MySql::start().await;
    let shell = Shell::new(server.url());
    assert_eq!(tasklock(&shell, &new, "run job -- true").await.0, 0);
    for program in [old, &new] {
        let (listed, locks) = tasklock(&shell, program, "ls").await;
        assert!(listed == 0 && !locks.contains("server"), "{locks}");
        assert_eq!(tasklock(&shell, program, "sweep").await.0, 0);
        assert_eq!(tasklock(&shell, program, "run job --try -- true").await.0, 0);
        assert_eq!(server.admin("SELECT record FROM shop.tasklock WHERE lock_key = 'tasklock\\nserver'"), "0");
    }
}

#[tokio::test]
async fn old_and_new_commands_share_shards() {
    let (new, old) = (built("tasklock"), &Version::released_command());
    for (first, second) in [(old, &new), (&new, old)] {
        let shell = Shell::of_files();
        let start = |program: &Path, name: &str, flags: &[&str]| {
            // The kernel's own lock shows two programs of one shard.
            let script =
                format!("exec 9> s$TASKLOCK_SHARD; flock -n 9 || echo > twice; echo {name} >&9; exec sleep 1000");
            let mut command = shell.program(program);
            command.args(["shards", "outbox", "--count", "6", "--ttl", "3"]).args(flags);
            command.args(["--", "sh", "-c", &script]).spawn().unwrap()
        };
        let until_owned_by = async |names: &str| {
            eventually(&format!("the owners are {names}"), async || {
                let mut owners: Vec<_> = (0..6).map(|shard| shell.read(&format!("s{shard}"))).collect();
                owners.sort();
                owners.concat().replace('\n', "") == names
            })
            .await;
            let check = async || tasklock(&shell, &new, "fleet outbox --count 6 --check").await.0 == 0;
            eventually("each shard has an owner", check).await;
        };

        let mut replaced = start(first, "a", &[]);
        until_owned_by("aaaaaa").await;
        let _staying = start(second, "b", &[]);
        until_owned_by("aaabbb").await;
        replaced.kill().await.unwrap();
        until_owned_by("bbbbbb").await;
        let _limited = start(&new, "c", &["--max-shards", "1"]);
        until_owned_by("bbbbbc").await;
        assert_eq!(shell.read("twice"), "");
    }
}
