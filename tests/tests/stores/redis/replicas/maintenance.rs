//! The planned failover of the manual, in the set-up that it recommends.

mod obstacles;

use tasklock_tests::{servers::program, text};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/deploy/redis-failover.sh");

#[test]
fn the_script_passes_shellcheck() {
    let output = program("shellcheck").arg(SCRIPT).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stdout));
}

#[cfg(feature = "stress")]
mod long {
    use std::{
        fs::{self, Permissions},
        os::unix::fs::PermissionsExt as _,
        path::Path,
        process::{Output, Stdio},
        time::Duration,
    };

    use tasklock::{Guard, Locker, LossReason, connector, redis::Value};
    use tasklock_tests::{
        Shell, eventually,
        load::Load,
        servers::{Fate, PATIENCE, Proxy, RedisSentinels, Side, program},
        soon, status, text,
    };
    use tokio::{process::Child, sync::watch};

    use super::SCRIPT;

    /// Replaces `sleep`, so that the script stands still at its first wait until the file `go` exists.
    const SLEEP: &str = "#!/bin/sh\necho > waits\nuntil test -e go; do /bin/sleep 0.01; done\nexec /bin/sleep \"$@\"\n";

    /// Two clients under load, and a replica that the test can let lag.
    struct Scene {
        all: RedisSentinels,
        shell: Shell,
        lockers: [Locker; 2],
        load: Load,
        held: Vec<Guard>,
        /// A `run` and a `leader`.
        commands: [Child; 2],
        lags: watch::Sender<bool>,
        _proxy: Proxy,
    }

    #[allow(clippy::future_not_send)] // a test runs on one thread
    impl Scene {
        async fn start(replicas: u32) -> Self {
            Self::with_ttl_of_commands(replicas, "30s").await
        }

        /// On a busy machine, the sentinels' own failover takes over 10 s. With the default ttl, the CLI then ends its child.
        async fn for_slow_failover(replicas: u32) -> Self {
            Self::with_ttl_of_commands(replicas, "2min").await
        }

        async fn with_ttl_of_commands(replicas: u32, ttl: &str) -> Self {
            let all = RedisSentinels::recommended().await;
            let lags = watch::Sender::new(false);
            let lagging = lags.subscribe();
            let hold_back = move |_: &[u8]| {
                let mut lagging = lagging.clone();
                async move {
                    _ = lagging.wait_for(|lags| !lags).await;
                    Fate::Pass
                }
            };
            let proxy = Proxy::deciding(all.servers()[0].port(), Side::Server, hold_back).await;
            let _: Value = all.servers()[1].ask(&["REPLICAOF", "127.0.0.1", &proxy.port().to_string()]).await;

            // With `replicas`, only a promoted server that has just started has a quarantine, as these would.
            let url = |replicas| format!("{}?replicas={replicas}&quarantine=0", all.plain_url());
            let locker = async |replicas| connector(url(replicas)).await.unwrap().patience(PATIENCE).build().unwrap();
            // This lock shows that the replica follows again.
            drop(soon("both replicas confirm", locker(2).await.acquire("ready")).await.unwrap());
            let lockers = [locker(replicas).await, locker(replicas).await];
            let held = vec![lockers[0].acquire("old").await.unwrap()];
            let shell = Shell::new(format!("{}&ttl={ttl}", url(replicas)));
            let commands =
                ["run long", "leader lead"].map(|words| shell.start(words, "echo >> started; exec sleep 1000"));
            shell.lines("started", 2).await;
            let mut load = Load::start(&lockers, "busy", 4);
            load.goes_on(20).await;
            Scene { all, shell, lockers, load, held, commands, lags, _proxy: proxy }
        }

        /// Sentinel may choose the lagging replica, because its offsets are old. The priority makes that certain.
        async fn prefer_the_lagging_replica(&self) {
            let _: Value = self.all.servers()[1].ask(&["CONFIG", "SET", "replica-priority", "1"]).await;
            let knows_it = async || {
                let replicas: Vec<Vec<String>> =
                    self.all.sentinels()[0].ask(&["SENTINEL", "REPLICAS", "mymaster"]).await;
                replicas.iter().any(|fields| fields.windows(2).any(|pair| pair == ["slave-priority", "1"]))
            };
            eventually("the sentinel knows the priority", knows_it).await;
        }

        /// With `replicas=1`, a client then gets a lock that only the other replica has.
        async fn lag(&mut self, replicas: u32) {
            self.lags.send_replace(true);
            if replicas == 1 {
                // No regular renewal is due during the test.
                self.held.push(self.lockers[0].key("fresh").ttl(PATIENCE * 10).acquire().await.unwrap());
            } else {
                let _: Value = self.all.servers()[0].ask(&["SET", "unconfirmed", "", "PX", "1"]).await;
            }
        }

        /// Returns when the script has paused the master, and waits for the replica.
        async fn start_script(&self) -> Child {
            let folder = &self.shell.folder;
            fs::write(folder.file("sleep"), SLEEP).unwrap();
            fs::set_permissions(folder.file("sleep"), Permissions::from_mode(0o755)).unwrap();
            let client = program("redis-cli");
            let clients = Path::new(client.get_program()).parent().unwrap();
            let mut script = self.shell.program("bash");
            script.args([SCRIPT, "127.0.0.1", &self.all.sentinels()[0].port().to_string(), "mymaster"]);
            script.env("PATH", format!("{}:{}:/usr/bin:/bin", folder.path().display(), clients.display()));
            let script = script.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
            self.shell.written("waits").await;
            script
        }

        async fn finish_script(&self, script: Child) -> Output {
            fs::write(self.shell.folder.file("go"), "").unwrap();
            soon("the script ends", script.wait_with_output()).await.unwrap()
        }

        async fn assert_moved(&self, output: &Output) {
            assert_eq!((status(output), self.all.role_of(0).await.as_str()), (0, "slave"), "{output:?}");
            let configuration = fs::read_to_string(self.all.servers()[0].folder().file("conf")).unwrap();
            assert!(configuration.contains("replicaof"), "{configuration}");
        }

        async fn assert_unharmed(mut self) {
            self.load.goes_on(20).await;
            for guard in &self.held {
                assert!(self.lockers[1].acquire_if_free(guard.key().name()).await.unwrap().is_none(), "two holders");
                guard.extend(Duration::from_secs(30)).await.unwrap();
            }
            for key in ["long", "lead"] {
                assert!(self.lockers[1].acquire_if_free(key).await.unwrap().is_none(), "{key} is lost");
            }
            assert!(self.commands.iter_mut().all(|command| command.try_wait().unwrap().is_none()));
            assert_eq!((self.shell.read("started").len(), self.load.overlaps()), (2, 0));
            self.load.end().await;
        }
    }

    #[tokio::test]
    async fn a_plain_failover_to_a_lagging_replica_loses_a_confirmed_lock() {
        let mut scene = Scene::start(1).await;
        scene.prefer_the_lagging_replica().await;
        scene.lag(1).await;
        let _: Value = scene.all.sentinels()[0].ask(&["SENTINEL", "FAILOVER", "mymaster"]).await;
        assert_eq!(scene.all.another_than(0).await, 1);
        let first = scene.held.pop().unwrap();
        let _second = soon("a second grant", scene.lockers[1].acquire("fresh")).await.unwrap();
        // Only the renewal on the new connection can tell the holder so soon.
        assert_eq!(soon("the first holder notices", first.lost()).await, LossReason::Revoked);
    }

    #[tokio::test]
    async fn the_script_waits_for_a_lagging_replica() {
        for replicas in [1, 2] {
            let mut scene = Scene::start(replicas).await;
            scene.prefer_the_lagging_replica().await;
            scene.lag(replicas).await;
            let script = scene.start_script().await;
            scene.lags.send_replace(false);
            scene.assert_moved(&scene.finish_script(script).await).await;
            scene.assert_unharmed().await;
        }
    }

    #[tokio::test]
    async fn the_script_changes_nothing_if_the_replica_stays_behind() {
        let mut scene = Scene::start(1).await;
        scene.lag(1).await;
        let output = scene.finish_script(scene.start_script().await).await;
        assert!(status(&output) == 1 && scene.all.role_of(0).await == "master", "{output:?}");
        scene.assert_unharmed().await;
    }

    /// The sentinels then replace the paused master by themselves.
    #[tokio::test]
    async fn a_pause_beyond_the_patience_of_the_sentinels_ends_with_a_demoted_master() {
        for replicas in [1, 2] {
            let mut scene = Scene::for_slow_failover(replicas).await;
            scene.lag(replicas).await;
            let script = scene.start_script().await;
            scene.all.another_than(0).await;
            scene.lags.send_replace(false);
            scene.assert_moved(&scene.finish_script(script).await).await;
            scene.assert_unharmed().await;
        }
    }

    #[tokio::test]
    async fn the_script_outlives_its_sentinel() {
        let mut scene = Scene::for_slow_failover(1).await;
        scene.lag(1).await;
        let script = scene.start_script().await;
        scene.all.sentinels()[0].kill();
        scene.all.another_than(0).await;
        scene.lags.send_replace(false);
        scene.assert_moved(&scene.finish_script(script).await).await;
        scene.assert_unharmed().await;
    }

    #[tokio::test]
    async fn a_refused_failover_ends_the_pause() {
        let mut scene = Scene::start(1).await;
        let _: Value = scene.all.sentinels()[0].ask(&["ACL", "SETUSER", "default", "-sentinel|failover"]).await;
        scene.lag(1).await;
        let script = scene.start_script().await;
        scene.lags.send_replace(false);
        let output = scene.finish_script(script).await;
        assert!(status(&output) == 1 && text(&output.stderr).contains("NOPERM"), "{output:?}");
        scene.assert_unharmed().await;
    }

    #[tokio::test]
    async fn each_replica_can_restart() {
        let mut scene = Scene::start(1).await;
        for replica in &scene.all.servers()[1..] {
            let _: Value = replica.ask(&["CONFIG", "REWRITE"]).await;
            replica.stop();
            scene.load.goes_on(20).await;
            replica.restart();
            let follows =
                async || replica.ask::<String>(&["INFO", "replication"]).await.contains("master_link_status:up");
            eventually("the replica follows again", follows).await;
        }
        scene.assert_unharmed().await;
    }
}
