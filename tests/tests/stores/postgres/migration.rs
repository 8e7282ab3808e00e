//! The script that creates and upgrades the schema.

use std::{
    assert_matches, fs,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use tasklock::{
    Ttl,
    postgres::{CheckIn as _, PostgresConfig, SCHEMA, SCHEMA_REVISION},
};
use tasklock_tests::{
    eventually, logged,
    servers::postgres::{Bouncer, FIRST_REVISION, Postgres, Settings, locker, own_server, pools::Sqlx},
    soon,
};
use tokio::task::JoinSet;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, error::SqlState};

const GRANTS: &str =
    "GRANT USAGE ON SCHEMA tasklock TO service; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service";
const WARNING: &str = "run `tasklock schema --apply`";

/// Everything that defines the schema, as sorted lines.
const CATALOG: &str = "
    SELECT concat_ws(' ', pg_get_functiondef(oid), proowner::regrole, ARRAY(SELECT unnest(proacl)::text ORDER BY 1))
      FROM pg_proc WHERE pronamespace = 'tasklock'::regnamespace
    UNION ALL SELECT concat_ws(' ', relname, relkind, relowner::regrole, reloptions, relacl, pg_get_indexdef(oid))
      FROM pg_class WHERE relnamespace = 'tasklock'::regnamespace
    UNION ALL SELECT concat_ws(' ', table_name, ordinal_position, column_name, udt_name, collation_name, is_nullable, column_default)
      FROM information_schema.columns WHERE table_schema = 'tasklock'
    UNION ALL SELECT conname || pg_get_constraintdef(oid) FROM pg_constraint WHERE connamespace = 'tasklock'::regnamespace
    ORDER BY 1";

fn config(url: &str) -> PostgresConfig {
    PostgresConfig::from_url(url).unwrap()
}

fn as_role(server: &Postgres, role: &str) -> String {
    server.url().replace("service", role)
}

async fn session(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// The first column of each row.
async fn column(client: &Client, sql: &str) -> Vec<String> {
    let messages = client.simple_query(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let text = |message| match message {
        SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
        _ => None,
    };
    messages.into_iter().filter_map(text).collect()
}

/// A server with revision 1. The role `keeper` owns the schema, and is no superuser.
async fn old_server() -> Postgres {
    let server = Postgres::start(Settings::default());
    server.admin("CREATE ROLE keeper LOGIN; GRANT CREATE ON DATABASE postgres TO keeper").await;
    server.admin(&format!("SET ROLE keeper; {FIRST_REVISION} {GRANTS}")).await;
    server
}

async fn until_sessions_wait(server: &Postgres, sessions: usize) {
    let admin = server.client().await;
    let waiting = "SELECT pid FROM pg_locks WHERE NOT granted";
    eventually("the sessions wait", async || column(&admin, waiting).await.len() == sessions).await;
}

/// Fails if a revision edits a `CREATE TABLE` that older databases have executed already, or leaves an old function behind.
#[tokio::test]
async fn every_older_revision_becomes_equal_to_a_new_schema() {
    let server = own_server().await;
    let admin = server.client().await;
    let new = column(&admin, CATALOG).await;
    for revision in 1..SCHEMA_REVISION {
        let path = format!("{}/revisions/{revision}.sql", env!("CARGO_MANIFEST_DIR"));
        let script = fs::read_to_string(&path).unwrap_or_else(|_| panic!("copy schema.sql of that revision to {path}"));
        server.admin(&format!("DROP SCHEMA tasklock CASCADE; {script} {GRANTS}")).await;
        assert_eq!(config(&server.admin_url()).apply_schema().await.unwrap(), revision);
        assert_eq!(column(&admin, CATALOG).await, new, "from revision {revision}");
    }
    server.admin(SCHEMA).await;
    assert_eq!(column(&admin, CATALOG).await, new, "after a second run");
    let numbers = column(&admin, "SELECT tasklock.version() UNION ALL SELECT tasklock.revision()").await;
    assert_eq!(numbers, ["1".to_owned(), SCHEMA_REVISION.to_string()]);
}

#[tokio::test]
async fn an_empty_schema_is_filled() {
    let server = Postgres::start(Settings::default());
    let migrating = format!("{}&migrate=true", server.url());
    server.admin("CREATE SCHEMA tasklock; GRANT USAGE ON SCHEMA tasklock TO service").await;
    let error = tasklock::connect(&migrating).await.unwrap_err().to_string();
    assert!(error.contains("\"service\" cannot fill the schema") && !error.contains("migrate=true"), "{error}");

    // The role has no right on the database.
    server.admin("ALTER SCHEMA tasklock OWNER TO service").await;
    tasklock::connect(&migrating).await.unwrap().acquire("job").await.unwrap().release().await.unwrap();

    // A superuser fills the schema for its owner.
    server.admin("DROP SCHEMA tasklock CASCADE; CREATE SCHEMA tasklock AUTHORIZATION service").await;
    assert!(config(&server.admin_url()).migrate().await.unwrap());
    locker(&server.url()).await.acquire("job").await.unwrap().release().await.unwrap();
}

/// `psql` commits each statement of revision 1 by itself.
#[tokio::test]
async fn an_interrupted_first_revision_is_completed() {
    let server = own_server().await;
    let admin = server.client().await;
    let new = column(&admin, CATALOG).await;
    for end in ["CREATE TABLE tasklock.value", "CREATE FUNCTION tasklock.renew("] {
        let (beginning, _) = FIRST_REVISION.split_once(end).unwrap();
        server.admin(&format!("DROP SCHEMA tasklock CASCADE; {beginning}")).await;
        server.admin(&format!("{SCHEMA} {GRANTS}")).await;
        assert_eq!(column(&admin, CATALOG).await, new, "interrupted before {end}");
    }
}

/// All sessions have read the catalog before the first one commits.
#[tokio::test]
async fn several_machines_migrate_at_once() {
    let server = Postgres::start(Settings::default());
    let first = server.client().await;
    // The last pair is a client of revision 1 that creates the schema.
    let creates_the_first = format!("SELECT pg_advisory_xact_lock(8386103190061048427); {FIRST_REVISION}");
    for (before, script) in [("", SCHEMA), (FIRST_REVISION, SCHEMA), ("", &creates_the_first)] {
        server.admin(&format!("DROP SCHEMA IF EXISTS tasklock CASCADE; {before}")).await;
        first.batch_execute(&format!("BEGIN; {script}")).await.unwrap();
        let mut others = JoinSet::new();
        for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
            let (other, script) = (server.client().await, format!("BEGIN ISOLATION LEVEL {level}; {SCHEMA} COMMIT"));
            others.spawn(async move { other.batch_execute(&script).await });
            until_sessions_wait(&server, others.len()).await;
        }
        first.batch_execute("COMMIT").await.unwrap();
        soon("the migrations", others.join_all()).await.into_iter().for_each(Result::unwrap);
        assert_eq!(config(&server.admin_url()).schema_revision().await.unwrap(), SCHEMA_REVISION);
    }
}

#[tokio::test]
async fn one_of_several_callers_has_created_the_schema() {
    let server = Postgres::start(Settings::default());
    let mut callers = JoinSet::new();
    for admin in vec![config(&server.admin_url()); 6] {
        callers.spawn(async move { admin.migrate().await.unwrap() });
    }
    assert_eq!(callers.join_all().await.into_iter().filter(|created| *created).count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_under_traffic_loses_nothing() {
    let server = old_server().await;
    let (here, there) = (locker(&server.url()).await, locker(&server.url()).await);
    here.value("import").set("row 17", Ttl::Never).await.unwrap();
    let held = here.acquire("held").await.unwrap();
    let waiter = tokio::spawn(async move { there.acquire("held").await.unwrap().fencing_token() });
    eventually("a waiter", async || here.inspect("held").await.unwrap().waiters == Some(1)).await;
    let mut writer = session(&server.plain_url()).await;
    let prepared = writer.prepare("SELECT tasklock.check('held', $1)").await.unwrap();
    let token = held.fencing_token().get() as i64;
    writer.execute(&prepared, &[&token]).await.unwrap();
    let transaction = writer.transaction().await.unwrap();
    held.check_in(&transaction).await.unwrap();

    let (turns, latest, ends) =
        (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut traffic = JoinSet::new();
    for _ in 0..3 {
        let (lock, turns, latest, ends) = (locker(&server.url()).await, turns.clone(), latest.clone(), ends.clone());
        traffic.spawn(async move {
            while !ends.load(SeqCst) {
                let guard = lock.acquire("busy").await.unwrap();
                let token = guard.fencing_token().get();
                assert!(latest.swap(token, SeqCst) < token, "tokens rise");
                guard.extend(Duration::from_secs(30)).await.unwrap();
                assert_eq!(latest.load(SeqCst), token, "two holders");
                guard.release().await.unwrap();
                turns.fetch_add(1, SeqCst);
            }
        });
    }
    let traffic_flows = async || {
        let goal = turns.load(SeqCst) + 20;
        eventually("locks are granted", async || turns.load(SeqCst) >= goal).await;
    };
    traffic_flows().await;
    let keeper = session(&server.plain_url().replace("service", "keeper")).await;
    keeper.batch_execute(&format!("BEGIN; {SCHEMA}")).await.unwrap();
    traffic_flows().await;
    keeper.batch_execute("COMMIT").await.unwrap();
    traffic_flows().await;
    ends.store(true, SeqCst);
    traffic.join_all().await;

    transaction.execute(&prepared, &[&token]).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(here.value("import").get().await.unwrap().as_deref(), Some("row 17"));
    assert_eq!(here.inspect("held").await.unwrap().waiters, Some(1));
    held.extend(Duration::from_secs(30)).await.unwrap();
    held.release().await.unwrap();
    assert!(soon("the waiter", waiter).await.unwrap().get() as i64 > token);
}

/// A script with such a change stands for a later revision.
#[tokio::test]
async fn a_change_of_a_table_fails_instead_of_blocking_renewals() {
    let server = old_server().await;
    let held = locker(&server.url()).await.acquire("job").await.unwrap();
    let mut writer = server.client().await;
    let transaction = writer.transaction().await.unwrap();
    held.check_in(&transaction).await.unwrap();
    let script = SCHEMA.replacen("\n-- Part 3", "\nALTER TABLE tasklock.entry ADD later integer;\n-- Part 3", 1);
    let error = soon("the failure", server.client().await.batch_execute(&script)).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::LOCK_NOT_AVAILABLE));
    assert_eq!(config(&server.url()).schema_revision().await.unwrap(), 1);
    transaction.commit().await.unwrap();
    server.admin(&script).await;
}

#[tokio::test]
async fn grants_survive_and_cover_new_functions() {
    let server = old_server().await;
    let grants = r#"CREATE ROLE writer; CREATE ROLE "Odd ""name"; CREATE ROLE by_default;
        GRANT EXECUTE ON FUNCTION tasklock.check TO writer;
        GRANT EXECUTE ON FUNCTION tasklock.acquire, tasklock.release TO "Odd ""name" WITH GRANT OPTION;
        GRANT EXECUTE ON FUNCTION tasklock.inspect TO PUBLIC;
        ALTER DEFAULT PRIVILEGES FOR ROLE keeper IN SCHEMA tasklock GRANT EXECUTE ON FUNCTIONS TO by_default"#;
    server.admin(grants).await;
    let admin = server.client().await;
    let rights = "SELECT concat_ws(' ', proname, grantee::regrole, is_grantable) FROM pg_proc, aclexplode(proacl)
                   WHERE pronamespace = 'tasklock'::regnamespace ORDER BY proname, grantee";
    let before = column(&admin, rights).await;
    // The superuser is not the owner.
    config(&server.admin_url()).apply_schema().await.unwrap();
    let after = column(&admin, rights).await;
    assert!(before.iter().all(|right| after.contains(right)), "{after:?}");
    let old_names: Vec<_> = before.iter().filter_map(|right| right.split(' ').next()).collect();
    let of_old = after.iter().filter(|right| right.split(' ').next().is_some_and(|name| old_names.contains(&name)));
    assert_eq!(of_old.count(), before.len(), "no role has gained a right on an old function");
    let of_new: Vec<_> = after.iter().filter_map(|right| right.strip_prefix("revision ")).collect();
    assert_eq!(of_new, ["service f", "keeper f", r#""Odd ""name" t"#, "by_default f"]);
    let owners = "SELECT DISTINCT proowner::regrole FROM pg_proc WHERE pronamespace = 'tasklock'::regnamespace";
    assert_eq!(column(&admin, owners).await, ["keeper"]);
}

#[tokio::test]
async fn the_callers_transaction_keeps_its_settings() {
    let server = old_server().await;
    let script = format!(
        "BEGIN; SET LOCAL lock_timeout = '7s'; {SCHEMA} SELECT current_user || current_setting('lock_timeout')"
    );
    assert_eq!(column(&server.client().await, &script).await, ["postgres7s"]);
}

#[tokio::test]
async fn a_client_works_on_an_older_revision_and_warns_once() {
    let server = old_server().await;
    for (parameters, cause) in [("", ""), ("&migrate=true", "only the role \"keeper\" and its members")] {
        let (log, _gathering) = logged();
        let lock = locker(&format!("{}{parameters}", server.url())).await;
        lock.acquire("job").await.unwrap().release().await.unwrap();
        assert_eq!((log.count("WARN"), log.count(WARNING)), (1, 1), "{:?}", log.lines());
        assert!(log.count(cause) > 0, "{:?}", log.lines());
    }
    assert!(!config(&server.url()).migrate().await.unwrap());
    assert!(config(&server.url()).apply_schema().await.unwrap_err().to_string().contains("\"keeper\""));

    let (log, _gathering) = logged();
    drop(locker(&format!("{}&migrate=true", as_role(&server, "keeper"))).await);
    // A role that was granted each function by name needs no further right.
    server.admin("REVOKE ALL ON FUNCTION tasklock.revision FROM service").await;
    drop((locker(&server.url()).await, locker(&format!("{}&migrate=true", server.url())).await));
    session(&server.plain_url()).await.batch_execute(SCHEMA).await.unwrap();
    assert_eq!(log.count("WARN"), 0, "{:?}", log.lines());
}

#[tokio::test]
async fn a_stuck_migration_does_not_stop_a_service_from_starting() {
    let server = old_server().await;
    let stuck = server.client().await;
    stuck.batch_execute(&format!("BEGIN; {SCHEMA}")).await.unwrap();
    let (log, _gathering) = logged();
    let lock = soon("the start", locker(&format!("{}&migrate=true", as_role(&server, "keeper")))).await;
    lock.acquire("job").await.unwrap().release().await.unwrap();
    assert_eq!(log.count(WARNING), 1, "{:?}", log.lines());
    until_sessions_wait(&server, 0).await;
}

#[tokio::test]
async fn a_later_revision_is_used_and_left_alone() {
    let server = own_server().await;
    server.admin(&SCHEMA.replacen(&format!("integer := {SCHEMA_REVISION};"), "integer := 1000;", 1)).await;
    let (admin, (log, _gathering)) = (server.client().await, logged());
    let later = column(&admin, CATALOG).await;
    server.admin(SCHEMA).await;
    assert_eq!(config(&server.admin_url()).apply_schema().await.unwrap(), 1000);
    let lock = locker(&format!("{}?migrate=true", server.admin_url())).await;
    lock.acquire("job").await.unwrap().release().await.unwrap();
    assert_eq!(column(&admin, CATALOG).await, later);
    assert_eq!(log.count("WARN"), 0, "{:?}", log.lines());
}

#[tokio::test]
async fn a_later_format_is_refused_and_left_alone() {
    let server = old_server().await;
    server.admin("CREATE OR REPLACE FUNCTION tasklock.version() RETURNS integer LANGUAGE sql AS 'SELECT 2'").await;
    let error = config(&server.admin_url()).apply_schema().await.unwrap_err().to_string();
    assert!(error.contains("has format 2"), "{error}");
    let error = tasklock::connect(format!("{}?migrate=true", server.admin_url())).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("upgrade tasklock in this program"), "{error}");
    assert_matches!(&error, tasklock::LockError::Backend(error) if error.repair().is_some());
}

#[tokio::test]
async fn an_upgrade_works_through_a_pooler_and_through_sqlx() {
    let server = old_server().await;
    let pooler = Bouncer::start(&server);
    assert_eq!(config(&pooler.url().replace("service", "postgres")).apply_schema().await.unwrap(), 1);

    server.admin(&format!("DROP SCHEMA tasklock CASCADE; {FIRST_REVISION}")).await;
    let pool = Sqlx(sqlx::PgPool::connect(&server.admin_url()).await.unwrap());
    config(&format!("{}?migrate=true", server.admin_url())).pool(pool).connect().await.unwrap();
    assert_eq!(config(&server.admin_url()).schema_revision().await.unwrap(), SCHEMA_REVISION);
}

#[tokio::test]
async fn a_role_that_may_not_upgrade_learns_the_owner_without_sending_the_script() {
    let server = old_server().await;
    server.admin("CREATE ROLE stranger LOGIN").await;
    // The script would wait for this lock.
    let migrating = server.client().await;
    migrating.batch_execute("SELECT pg_advisory_lock(8386103190061048428)").await.unwrap();
    for role in ["service", "stranger"] {
        let error = config(&as_role(&server, role)).apply_schema().await.unwrap_err();
        assert!(error.to_string().contains("only the role \"keeper\" and its members"), "{role}: {error}");
    }
    let error = config(&server.admin_url()).apply_schema().await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().ends_with("try again"), "{error}");
}

#[tokio::test]
async fn no_upgrade_succeeds_on_a_later_format() {
    let server = own_server().await;
    server.admin("CREATE OR REPLACE FUNCTION tasklock.version() RETURNS integer LANGUAGE sql AS 'SELECT 2'").await;
    let error = config(&server.admin_url()).apply_schema().await.unwrap_err();
    assert!(error.to_string().contains("upgrade tasklock in this program"), "{error}");
}
