//! Permissions, logins and missing programs that the script must overcome or name.

#[cfg(feature = "stress")]
mod long {
    use std::{
        env,
        fs::{self, File},
        os::unix::fs::symlink,
    };

    use tasklock::redis::Value;
    use tasklock_tests::{
        Shell, eventually,
        servers::{RedisSentinels, RedisServer, program},
        soon,
    };
    use tokio::process::Command;

    use super::super::SCRIPT;

    const ADD_OPERATOR: &str = "ACL SETUSER operator on >secret ~* &* +@all";

    /// The recommended servers, and a machine that has only the programs in its folder.
    struct Site {
        all: RedisSentinels,
        shell: Shell,
    }

    impl Site {
        async fn start() -> Self {
            let shell = Shell::of_files();
            symlink(program("redis-cli").get_program(), shell.folder.file("redis-cli")).unwrap();
            let folders: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap()).collect();
            for name in ["awk", "bash", "paste", "sleep", "tail", "timeout"] {
                let installed = folders.iter().map(|folder| folder.join(name)).find(|file| file.exists());
                symlink(installed.unwrap(), shell.folder.file(name)).unwrap();
            }
            Site { all: RedisSentinels::recommended().await, shell }
        }

        /// Its output goes to the file `said`.
        fn script(&self) -> Command {
            let said = File::create(self.shell.folder.file("said")).unwrap();
            let mut script = self.shell.program(self.shell.folder.file("bash"));
            script.args([SCRIPT, "127.0.0.1", &self.all.sentinels()[0].port().to_string(), "mymaster"]);
            script.env("PATH", self.shell.folder.path()).stdout(said.try_clone().unwrap()).stderr(said);
            script
        }

        fn script_of_operator(&self) -> Command {
            let mut script = self.script();
            script.args(["--user", "operator"]).env("REDISCLI_AUTH", "secret");
            script
        }

        async fn assert_ends(&self, script: &mut Command, expected: i32, words: &str) {
            let status = soon("the script ends", script.status()).await.unwrap();
            let said = self.shell.read("said");
            assert!(status.code() == Some(expected) && said.contains(words), "{status}: {said}");
        }

        async fn assert_master_writes(&self) {
            let writes = async || self.all.servers()[0].try_ask::<Value>(&["DEL", "probe"]).await.is_ok();
            eventually("the master accepts writes", writes).await;
        }
    }

    async fn send(servers: &[RedisServer], command: &str) {
        for server in servers {
            let _: Value = server.ask(&command.split(' ').collect::<Vec<_>>()).await;
        }
    }

    #[tokio::test]
    async fn replicas_without_the_command_config_cause_no_pause() {
        let site = Site::start().await;
        let replicas = &site.all.servers()[1..];
        send(replicas, "CONFIG REWRITE").await;
        for replica in replicas {
            replica.stop();
            let file = replica.folder().file("conf");
            fs::write(&file, fs::read_to_string(&file).unwrap() + "rename-command CONFIG \"\"\n").unwrap();
            replica.restart();
        }
        let info = async || site.all.servers()[0].ask::<String>(&["INFO", "replication"]).await;
        eventually("both replicas follow", async || info().await.matches("state=online").count() == 2).await;
        site.assert_ends(&mut site.script(), 1, "CONFIG REWRITE fails on the replica").await;
        site.assert_master_writes().await;
    }

    #[tokio::test]
    async fn sentinels_that_may_not_rewrite_cause_no_pause() {
        let site = Site::start().await;
        send(site.all.servers(), ADD_OPERATOR).await;
        send(site.all.servers(), "ACL SETUSER default -config|rewrite").await;
        site.assert_ends(&mut site.script_of_operator(), 1, "the sentinels' user default").await;
        site.assert_master_writes().await;
    }

    #[tokio::test]
    async fn a_user_that_only_the_master_has_causes_no_pause() {
        let site = Site::start().await;
        send(&site.all.servers()[..1], ADD_OPERATOR).await;
        // The sentinels keep their connections.
        send(&site.all.servers()[1..], "CONFIG SET requirepass other").await;
        site.assert_ends(&mut site.script_of_operator(), 1, "does not answer ROLE").await;
        site.assert_master_writes().await;
    }

    #[tokio::test]
    async fn a_failover_that_promotes_nothing_is_explained_and_can_be_abandoned() {
        let site = Site::start().await;
        send(&site.all.servers()[1..], "ACL SETUSER default -slaveof -replicaof").await;
        let mut script = site.script().spawn().unwrap();
        eventually("the script lists the steps", async || site.shell.read("said").contains("5. Start")).await;
        let said = site.shell.read("said");
        assert!(said.contains("has denied slaveof to the user default"), "{said}");
        assert!(said.contains(&format!("kill -KILL {}", script.id().unwrap())), "{said}");

        site.all.sentinels().iter().for_each(|sentinel| sentinel.stop());
        for replica in [1, 2] {
            eventually("nothing is promoted", async || site.all.role_of(replica).await == "slave").await;
        }
        script.kill().await.unwrap();
        // Unlike a person, this test can be faster than the script's last `redis-cli`.
        let master = &site.all.servers()[0];
        eventually("the pause ends", async || {
            let _: Value = master.ask(&["CLIENT", "UNPAUSE"]).await;
            master.try_ask::<Value>(&["DEL", "probe"]).await.is_ok()
        })
        .await;
    }

    #[tokio::test]
    async fn the_user_of_the_servers_need_not_exist_on_the_sentinels() {
        let site = Site::start().await;
        send(site.all.servers(), ADD_OPERATOR).await;
        send(site.all.sentinels(), "ACL SETUSER default >watch").await;
        site.assert_ends(site.script_of_operator().env("SENTINEL_AUTH", "wrong"), 1, "WRONGPASS").await;
        site.assert_ends(site.script_of_operator().env("SENTINEL_AUTH", "watch"), 0, "done").await;
    }

    #[tokio::test]
    async fn valkey_cli_is_enough() {
        let site = Site::start().await;
        fs::remove_file(site.shell.folder.file("redis-cli")).unwrap();
        site.assert_ends(&mut site.script(), 1, "install redis-cli or valkey-cli").await;
        symlink(program("redis-cli").get_program(), site.shell.folder.file("valkey-cli")).unwrap();
        site.assert_ends(&mut site.script(), 0, "done").await;
    }
}
