//! The watcher as the parent of a command.

use std::fs;

use rustix::process::Signal;
use tasklock_tests::{
    eventually,
    processes::signal,
    servers::{RedisServer, is_alive},
};
use tokio::{process::Child, time::sleep};

use super::{Idle, MOMENT, STUBBORN, Shell, TASKLOCK, children, ended, gone, json, status, text};

fn watcher_of(command: &Child) -> u32 {
    let found = children(command.id().unwrap()).into_iter().find(|(_, name)| name == "lock-watcher");
    found.unwrap().0.parse().unwrap()
}

/// One child is only in the group of the command, and one has only its mark.
#[tokio::test]
async fn a_killed_watcher_counts_as_a_lost_lock() {
    let script = "echo $$ > zero; env -i sh -c 'echo $$ > one; exec sleep 1000' & \
                  setsid --fork sh -c 'echo $$ > two; exec sleep 1000'; wait";
    for words in ["run job", "run job --on-lost keep", "once job --every 1w --at-most-once"] {
        let shell = Shell::of_files();
        let command = shell.start(words, script);
        let processes = [shell.written("zero").await, shell.written("one").await, shell.written("two").await];
        signal(watcher_of(&command), Signal::KILL);
        let ended = ended(command).await;
        let said = text(&ended.stderr);
        assert!(said.contains("the watcher of \"job\" exited"), "{said}");
        assert!(processes.iter().all(|id| !is_alive(id) && said.contains(id)), "{said}");
        assert_eq!(status(&ended), 79);
    }
}

#[tokio::test]
async fn a_schedule_repeats_a_command_whose_watcher_was_killed() {
    let shell = Shell::of_files();
    let script = "echo $TASKLOCK_TICK >> ticks; test -e in && exit; touch in; kill -KILL $PPID; sleep 1000";
    let _schedule = shell.start("schedule job --cron @yearly --catch-up", script);
    let ticks = shell.lines("ticks", 2).await;
    assert_eq!(ticks[0], ticks[1]);
}

#[tokio::test]
async fn a_signal_for_the_parent_reaches_tasklock() {
    // The shell's own `kill` sends the signal from the command, and this one from its child.
    let external = format!("'{}'", tasklock_tests::servers::program("kill").get_program().to_str().unwrap());
    for words in ["leader job", "schedule job --cron @yearly --catch-up", "shards job --count 2"] {
        for kill in ["kill", &external] {
            let ended = Shell::of_files().run(words, &format!("{kill} -TERM $PPID; exec sleep 1000")).await;
            assert_eq!(status(&ended), 143, "{words}");
        }
    }
}

/// A second TERM would end the draining.
#[tokio::test]
async fn a_signal_for_tasklock_and_its_watcher_counts_once() {
    let shell = Shell::of_files();
    let script = "trap 'echo > usr1' USR1; echo > in; while ! test -e go; do sleep 0.01; done";
    let command = shell.start("once job --every 1w --drain 1h", script);
    shell.written("in").await;
    let id = command.id().unwrap();
    let watcher = watcher_of(&command);
    // While it is stopped, both signals arrive at one moment, however busy the machine is.
    signal(id, Signal::STOP);
    signal(id, Signal::TERM);
    signal(watcher, Signal::TERM);
    sleep(MOMENT).await;
    signal(id, Signal::CONT);
    signal(watcher, Signal::USR1);
    shell.written("usr1").await;
    fs::write(shell.folder.file("go"), "").unwrap();
    assert_eq!(status(&ended(command).await), 0);
}

#[tokio::test]
async fn the_command_inherits_the_signal_settings_of_tasklock() {
    let shell = Shell::of_files();
    let shown = async |prefix: &[&str]| {
        let mut command = shell.program("env");
        command.args(["--default-signal", "--block-signal=USR1", "--ignore-signal=HUP"]).args(prefix);
        text(&command.args(["grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status"]).output().await.unwrap().stdout)
    };
    let direct = shown(&[]).await;
    let guarded = shown(&[TASKLOCK, "run", "job", "--"]).await;
    // The C library ignores its own signals, above 31, in a process that it spawns.
    let standard =
        |text: &str| text.lines().map(|line| u64::from_str_radix(&line[8..], 16).unwrap() << 33).collect::<Vec<_>>();
    assert_eq!((standard(&direct).len(), standard(&direct)), (2, standard(&guarded)), "{direct}{guarded}");
}

/// Other systems than Linux have no file with the ignored signals.
#[tokio::test]
async fn nohup_is_noticed_without_that_file() {
    let shell = Shell::of_files();
    for (prefix, code) in [("nohup", 0), ("", 129)] {
        let script =
            format!("mount --bind /dev/null /proc/$$/status; exec {prefix} {TASKLOCK} run job -- sh -c \"$0\"");
        let mut unshare = shell.program("env");
        unshare.args(["--default-signal", "unshare", "--map-root-user", "--mount", "sh", "-ec", &script]);
        let ended = unshare.arg("kill -HUP $$").output().await.unwrap();
        assert_eq!(status(&ended), code, "{ended:?}");
    }
}

/// The arguments travel through the watcher's socket, which holds about 200 kB.
#[tokio::test]
async fn long_arguments_with_any_bytes_arrive_whole() {
    use std::os::unix::ffi::OsStringExt as _;
    let shell = Shell::of_files();
    let argument: Vec<u8> = (1..=255).cycle().take(100_000).collect();
    let mut command = shell.command("run job -- printf %s");
    let printed = command.args(vec![std::ffi::OsString::from_vec(argument.clone()); 3]).output().await.unwrap();
    assert!(printed.stdout == argument.repeat(3), "{}", text(&printed.stderr));
}

/// Linux counts the reads of each process.
#[tokio::test]
async fn the_watcher_reads_nothing_about_other_processes() {
    let shell = Shell::of_files();
    let _idle = Idle::start(&shell, 200).await;
    let command = shell.start("run job --ttl 1h", &format!("trap 'echo > term' TERM; {STUBBORN}; wait"));
    shell.written("child").await;
    let reads = || {
        let counts = fs::read_to_string(format!("/proc/{}/task/{0}/io", watcher_of(&command))).unwrap();
        counts.lines().find_map(|line| line.strip_prefix("syscr: ")?.parse::<u32>().ok()).unwrap()
    };
    let before = reads();
    signal(command.id().unwrap(), Signal::TERM);
    shell.written("term").await;
    assert!(reads() - before < 200);
}

#[tokio::test]
async fn the_watcher_reaps_orphans_while_the_command_runs() {
    let shell = Shell::of_files();
    let command = shell.start("run job", "(true &); echo > in; exec sleep 1000");
    shell.written("in").await;
    eventually("only the command remains", async || children(watcher_of(&command)).len() == 1).await;
}

/// In both cases, the command exits with 0 while `tasklock` is stopped for longer than the ttl.
#[tokio::test]
async fn a_job_that_the_watcher_has_ended_is_not_done() {
    let server = RedisServer::start();
    let runs = async |job: &str, ends_by_itself: bool| {
        let shell = Shell::new(server.url());
        let script = "echo >> runs; test -e in && exit; trap 'exit 0' TERM; echo $$ > in; while ! test -e go; do sleep 0.01; done";
        let once = shell.start(&format!("once {job} --every 1w --ttl 6"), script);
        let command = shell.written("in").await;
        signal(once.id().unwrap(), Signal::STOP);
        if ends_by_itself {
            fs::write(shell.folder.file("go"), "").unwrap();
        }
        gone(&command).await;
        assert_eq!(status(&shell.run(&format!("run {job}"), "").await), 0);
        signal(once.id().unwrap(), Signal::CONT);
        let ended = ended(once).await;
        assert!(status(&ended) == 0 && !text(&ended.stderr).contains("cannot kill"), "{ended:?}");
        assert!(!json(&shell, &format!("jobs {job} --json")).await["last_run"].is_null());
        shell.read("runs").len()
    };
    assert_eq!(tokio::join!(runs("ended", false), runs("finished", true)), (2, 1));
}
