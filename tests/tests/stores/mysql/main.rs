//! The common tests on MySQL, and its table.

mod faults;
mod logins;
#[cfg(feature = "stress")]
mod partitions;
mod quarantine;

use tasklock::{
    LockError,
    mysql::MySqlConfig,
    record::{Record, RecordStore as _},
};
use tasklock_tests::{
    Scene, eventually, logged,
    servers::{Records as _, Server as _, mysql::MySql},
    shared::{permissions::use_every_feature, suites},
    shared_tests, status, text,
};

shared_tests!(MySql {
    server: shared,
    column: "S3, MySQL",
    processes: true,
    ttl: true,
    permanent: true,
    queue: true,
    readers: true,
    jobs: true,
    remote: true,
    durable: true,
    steady_load: true,
});

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_adapter_passes_its_suite() {
    suites::the_adapter_passes_its_suite(MySql::shared().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_grant_causes_no_denial() {
    let server = MySql::shared().await;
    server.admin("SET GLOBAL userstat = 1");
    let url = server.user("documented", "SELECT, INSERT, UPDATE, DELETE ON shop.tasklock");
    let denials =
        || server.admin("SELECT access_denied FROM information_schema.user_statistics WHERE user = 'documented'");
    use_every_feature(&Scene::on(server).at(&url)).await;
    assert_eq!(denials(), "0");

    refusal(&format!("{url}?table=forbidden")).await;
    eventually("the server counts a denial", async || denials() != "0").await;
}

/// Returns the message of a connection that fails for good.
pub(crate) async fn refusal(url: &str) -> String {
    let error = tasklock::connect(url).await.unwrap_err();
    assert!(matches!(error, LockError::Backend(_)) && !error.is_retryable(), "{error:?}");
    error.to_string()
}

#[track_caller]
pub(crate) fn assert_says(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

/// Released clients have written such rows.
#[tokio::test]
async fn the_stored_format_is_frozen() {
    let server = MySql::shared().await;
    let (store, record) = (server.client().await.store().clone(), Record::new("frozen:Ü'\\ "));
    store.create(&record).await.unwrap();
    let row = server
        .admin("SELECT HEX(lock_key), HEX(version), HEX(record) FROM shop.tasklock WHERE lock_key LIKE 'frozen:%'");
    let hex: String = record.encode().bytes().map(|byte| format!("{byte:02X}")).collect();
    assert_eq!(row, format!("66726F7A656E3AC39C275C20\t{:032X}\t{hex}", record.write_id()));
}

#[tokio::test]
async fn a_list_has_all_pages_and_skips_foreign_rows() {
    let server = MySql::shared().await;
    let store = server.client().await.store().clone();
    let keys: Vec<_> = (0..400).map(|number| format!("pages_%:{number:03}")).collect();
    let row = |key: &String| format!("('{key}', 'version', '{}')", Record::new(key).encode());
    let rows: Vec<_> = keys.iter().chain(&["pages_%;".to_owned(), "pagesX%:".to_owned()]).map(row).collect();
    server
        .admin(&format!("INSERT INTO shop.tasklock VALUES ('pages_%:198x', 'version', 'foreign'), {}", rows.join(",")));
    let (mut found, mut from) = (Vec::new(), None);
    loop {
        let page = store.list("pages_%:", from.as_deref()).await.unwrap();
        found.extend(page.records.iter().map(|record| record.key().to_owned()));
        from = page.next;
        if from.is_none() {
            break;
        }
    }
    assert_eq!(found, keys);
    assert!(store.list("", Some("' OR '")).await.is_err());
    server.admin("DELETE FROM shop.tasklock WHERE lock_key LIKE 'pages%'");
}

#[tokio::test]
async fn a_missing_table_is_created_only_on_demand() {
    let server = MySql::shared().await;
    let owner = server.user("migrator", "ALL ON shop.*");
    assert_says(&refusal(&format!("{owner}?table=new-locks")).await, "add `migrate=true`");
    assert_says(&refusal(&format!("{}?table=new-locks&migrate=true", server.url())).await, "needs `CREATE`");
    let lock = tasklock::connect(format!("{owner}?table=new-locks&migrate=true")).await.unwrap();
    let _guard = lock.acquire("job").await.unwrap();
    assert_eq!(server.admin("SELECT COUNT(*) FROM shop.`new-locks` WHERE lock_key = 'tasklock:job'"), "1");
    // A table that exists needs no right to create it.
    assert!(!MySqlConfig::from_url(&server.url()).unwrap().migrate().await.unwrap());

    assert_says(&refusal(&server.url().replace("/shop", "/other")).await, "the database is missing");
}

#[tokio::test]
async fn a_table_that_would_confuse_keys_is_refused() {
    let server = MySql::shared().await;
    let owner = server.user("designer", "ALL ON shop.*");
    for (table, key) in [("collated", "VARCHAR(700) PRIMARY KEY"), ("keyless", "VARBINARY(1200)")] {
        server.admin(&format!("CREATE TABLE shop.{table} (lock_key {key}, version BINARY(16), record MEDIUMBLOB)"));
        assert_says(
            &refusal(&format!("{owner}?table={table}&migrate=true")).await,
            "does not have the columns and primary key",
        );
    }
}

#[tokio::test]
async fn missing_rights_are_named_and_a_reader_can_inspect() {
    let (server, scene) = (MySql::shared().await, Scene::on(MySql::shared().await));
    let _guard = scene.locker().await.acquire("job").await.unwrap();
    assert_says(&refusal(&server.user("blind", "INSERT, UPDATE ON shop.tasklock")).await, "GRANT SELECT, INSERT");

    let (log, _gathering) = logged();
    let reader = scene.locker_at(&server.user("reader", "SELECT ON shop.tasklock")).await;
    assert_eq!(log.count("lacks INSERT, UPDATE, and can only inspect"), 1, "{log:?}");
    assert_eq!(reader.inspect("job").await.unwrap().holders().count(), 1);
    let error = reader.acquire("free").await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("GRANT SELECT, INSERT"), "{error}");

    let keeper = scene.locker_at(&server.user("keeper", "SELECT, INSERT, UPDATE ON shop.tasklock")).await;
    keeper.acquire("free").await.unwrap().release().await.unwrap();
    let advice = keeper.findings().await.unwrap().advice;
    assert!(advice.len() == 1 && advice[0].found == "the user lacks DELETE", "{advice:?}");
    assert_eq!(scene.locker().await.findings().await.unwrap().advice, []);
}

#[tokio::test]
async fn the_command_prints_and_applies_the_schema() {
    let server = MySql::shared().await;
    let url =
        format!("{}?table=applied&ttl=10s", server.user("applier", "ALL ON shop.*").replace("mysql:", "mariadb:"));
    let scene = Scene::on(server).at(url);
    let show = async |words| {
        let output = scene.show(words).await;
        assert_eq!((status(&output), text(&output.stderr).as_str()), (0, ""));
        text(&output.stdout)
    };
    let script = show("schema").await;
    assert_says(&script, "GRANT SELECT, INSERT, UPDATE, DELETE ON `applied` TO");
    assert_says(&script, "CREATE TABLE IF NOT EXISTS `applied`");
    assert_eq!(server.admin("SHOW TABLES FROM shop LIKE 'applied'"), "");
    assert_eq!(show("schema --apply").await, "created the table\n");
    assert_eq!(show("schema --apply").await, "nothing to do: the table exists\n");
    assert_eq!(show("run job -- echo ran").await, "ran\n");

    // This user cannot see the columns of a table.
    let creator = Scene::on(server).at(format!("{}?table=created", server.user("creator", "CREATE ON shop.*")));
    for said in ["created the table\n", "nothing to do: the table exists\n"] {
        assert_eq!(text(&creator.show("schema --apply").await.stdout), said);
    }
}
