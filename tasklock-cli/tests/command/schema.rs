//! `tasklock schema`, and the revision in `doctor`.

use tasklock::postgres::{SCHEMA, SCHEMA_REVISION};
use tasklock_tests::servers::postgres::{FIRST_REVISION, Postgres, Settings};

use crate::{Shell, status, text};

#[tokio::test]
async fn the_script_is_printed_without_a_server() {
    let printed = Shell::new("postgres://127.0.0.1:1/shop".to_owned()).show("schema").await;
    assert_eq!((status(&printed), text(&printed.stdout).as_str()), (0, SCHEMA));
}

#[tokio::test]
async fn other_stores_have_no_schema() {
    let refused = Shell::of_files().show("schema --apply").await;
    assert_eq!(status(&refused), 64);
    assert!(text(&refused.stderr).contains("only PostgreSQL and MySQL need a schema"), "{refused:?}");
}

#[tokio::test]
async fn the_script_is_applied_and_the_doctor_shows_the_revision() {
    let server = Postgres::start(Settings::default());
    let admin = Shell::new(format!("{}?prefix=billing&timeout=30s&ttl=10s", server.admin_url()));
    let service = Shell::new(server.url());
    let apply = async || {
        let applied = admin.show("schema --apply").await;
        assert_eq!(status(&applied), 0, "{applied:?}");
        text(&applied.stdout)
    };
    assert_eq!(apply().await, format!("created the schema, with revision {SCHEMA_REVISION}\n"));

    server.admin(&format!("DROP SCHEMA tasklock CASCADE; {FIRST_REVISION}")).await;
    server.admin("GRANT USAGE ON SCHEMA tasklock TO service").await;
    server.admin("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service").await;
    let report = text(&service.show("doctor").await.stdout);
    assert!(report.contains("ok  schema    revision 1; ") && report.contains("tasklock schema --apply"), "{report}");
    let refused = service.show("schema --apply").await;
    assert_eq!(status(&refused), 69);
    assert!(text(&refused.stderr).contains("only the role \"postgres\""), "{refused:?}");

    assert_eq!(apply().await, format!("upgraded the schema from revision 1 to {SCHEMA_REVISION}\n"));
    assert_eq!(apply().await, format!("nothing to do: the schema has revision {SCHEMA_REVISION}\n"));
    let report = text(&service.show("doctor").await.stdout);
    assert!(report.contains(&format!("ok  schema    revision {SCHEMA_REVISION}\n")), "{report}");
}
