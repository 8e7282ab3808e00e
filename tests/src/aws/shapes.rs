//! Runs the table in `shapes.txt`. In each row, the CLI must sign with the expected key, or fail with the cause before it
//! reaches the store.

use std::{collections::BTreeMap, fs};

use futures_util::{StreamExt as _, stream};

use super::{FIRST_LIFETIME, Machine, RENEWED, Run, TOKEN};

const TABLE: &str = include_str!("shapes.txt");
const VARIABLES: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/container AWS_EC2_METADATA_DISABLED=false \
                         AWS_EC2_METADATA_SERVICE_ENDPOINT=MOCK AWS_ENDPOINT_URL_SSO=MOCK AWS_ENDPOINT_URL_SSO_OIDC=MOCK \
                         HTTPS_PROXY=MOCK PATH=/bin:/usr/bin";
const ROLE_ARN: &str = "arn:aws:iam::123456789012:role/as-";
const SSO: &str =
    "sso_start_url = https://sso.example/start\nsso_region = us-east-1\nsso_account_id = 1\nsso_role_name = a";
/// The files of `aws sso login` are named by the SHA-1 of the start URL, or of the session's name `corp`.
const SSO_LOGINS: [&str; 2] = ["98df91031e87f97bfc088c045be6442dc5d70b2a", "ee0bfd2552fbd840c02cc48b6e823320543c450f"];

/// Defines the tests of the table. `$start` is an async function that returns a server, and the [`Store`] on it.
#[macro_export]
macro_rules! aws_shape_tests {
    ($start:path) => {
        $crate::aws_shape_tests!($start: keys, names, leftovers, spellings, roles, sources, sso, tokens, settings);
    };
    ($start:path: $($group:ident),*) => {
        $(
            #[tokio::test]
            async fn $group() {
                let (_server, store) = $start().await;
                store.check_group(stringify!($group)).await;
            }
        )*

        #[test]
        fn each_group_has_a_test() {
            assert_eq!($crate::aws::shapes::groups(), [$(stringify!($group)),*]);
        }

        #[cfg(feature = "stress")]
        mod long {
            use super::*;

            #[tokio::test]
            async fn the_identity_outlasts_its_first_keys() {
                let (_server, store) = $start().await;
                store.check_refreshes().await;
            }

            #[tokio::test]
            async fn locks_work_as_soon_as_the_issuer_does() {
                let (_server, store) = $start().await;
                $crate::aws::locks_work_as_soon_as_the_issuer_does(&store.machine().await).await;
            }
        }
    };
}

/// A store that accepts any keys.
#[derive(Debug)]
pub struct Store {
    /// The name of the store in the table.
    pub name: &'static str,
    /// The port of its server.
    pub port: u16,
    /// Returns its address at a port.
    pub address: fn(u16) -> String,
}

struct Row {
    group: &'static str,
    title: &'static str,
    fields: BTreeMap<&'static str, &'static str>,
}

/// Returns the names of the table's groups.
#[must_use]
pub fn groups() -> Vec<&'static str> {
    TABLE.lines().filter_map(|line| line.strip_prefix("= ")).collect()
}

fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut group = "";
    for line in TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("=", name) => group = name,
            ("-", title) => rows.push(Row { group, title, fields: BTreeMap::new() }),
            (field, value) => _ = rows.last_mut().expect("a title").fields.insert(field, value.trim()),
        }
    }
    rows
}

impl Store {
    /// Starts a machine that uses this store.
    pub async fn machine(&self) -> Machine {
        Machine::before(self.port, self.address, ("own".to_owned(), "hunter2".to_owned())).await
    }

    /// Checks the rows of one group.
    pub async fn check_group(&self, group: &str) {
        let check = async |row: Row| {
            let run = self.run(&self.machine().await, &row, &["/bin/true"]).await;
            let expected = self.expected(&row);
            let is_right = match expected.strip_prefix("error: ") {
                Some(cause) => {
                    let has_cause = cause.split(" & ").all(|words| run.messages.contains(words));
                    has_cause && run.keys.is_empty() && run.status != 0 && !run.messages.contains("retrying")
                }
                None => run.status == 0 && run.keys == [expected],
            };
            (!is_right).then(|| format!("{}: expected {expected}, but got {run:?}", row.title))
        };
        let rows = rows().into_iter().filter(|row| row.group == group);
        assert_none(stream::iter(rows).map(check).buffered(4).collect().await);
    }

    /// Holds a lock until the first keys have expired, in each row that has `refresh`.
    pub async fn check_refreshes(&self) {
        let check = async |row: Row| {
            let machine = self.machine().await;
            machine.shorten_first_keys();
            let run = self.run(&machine, &row, &["/bin/sleep", &(FIRST_LIFETIME + 1).to_string()]).await;
            let expected = self.expected(&row);
            let is_same_identity = run.keys.iter().all(|key| key.replace(RENEWED, "") == expected);
            let has_renewed = run.keys.iter().any(|key| key.contains(RENEWED));
            let is_right = run.status == 0 && is_same_identity && has_renewed;
            (!is_right).then(|| format!("{}: expected {expected}, and then its new keys, but got {run:?}", row.title))
        };
        let is_repeated = |row: &Row| row.fields.contains_key("refresh") && !self.expected(row).starts_with("error: ");
        assert_none(stream::iter(rows().into_iter().filter(is_repeated)).map(check).buffered(8).collect().await);
    }

    fn expected(&self, row: &Row) -> &'static str {
        let expected = row.fields.get(self.name).unwrap_or(&row.fields["botocore"]);
        // Only the CLI's feature `s3` brings the SDK's feature `sso`.
        if expected.ends_with("sso") && !cfg!(feature = "s3") { "error: sso" } else { expected }
    }

    async fn run(&self, machine: &Machine, row: &Row, program: &[&str]) -> Run {
        for file in ["config", "credentials"] {
            if let Some(lines) = row.fields.get(file) {
                machine.save(&format!(".aws/{file}"), lines.split(" | ").map(expand).collect::<String>());
            }
        }
        machine.save("token", TOKEN);
        fs::create_dir_all(machine.shell.folder.file(".aws/sso/cache")).expect("a folder");
        for name in SSO_LOGINS {
            let login = r#"{"accessToken":"hunter2","expiresAt":"2200-01-01T00:00:00Z"}"#;
            machine.save(&format!(".aws/sso/cache/{name}.json"), login);
        }
        let variables = row.fields.get("variables").unwrap_or(&"");
        let variables = variables.replace("TOKEN=", "AWS_WEB_IDENTITY_TOKEN_FILE=");
        let variables = variables.replace("ROLE=", &format!("AWS_ROLE_ARN={ROLE_ARN}"));
        let mut command = machine.command(&format!("{VARIABLES} {variables}"), program);
        if let Some(profile) = row.fields.get("profile") {
            command.env("AWS_PROFILE", profile);
            if self.name == "s3" {
                command.env("TASKLOCK_URL", format!("{}&profile={}", machine.url(), profile.replace(' ', "%20")));
            }
        }
        machine.finish(command).await
    }
}

/// Returns the lines of a file for which a word of the table stands.
fn expand(line: &str) -> String {
    let lines = match line.split_once(' ').unwrap_or((line, "")) {
        ("KEYS", key) => format!("aws_access_key_id = {key}\naws_secret_access_key = hunter2"),
        ("PROGRAM", key) => {
            format!(r#"credential_process = echo '{{"Version":1,"AccessKeyId":"{key}","SecretAccessKey":"hunter2"}}'"#)
        }
        ("ROLE", name) => format!("role_arn = {ROLE_ARN}{name}"),
        ("SSO", _) => SSO.to_owned(),
        _ => line.to_owned(),
    };
    lines + "\n"
}

fn assert_none(faults: Vec<Option<String>>) {
    let faults: Vec<_> = faults.into_iter().flatten().collect();
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}
