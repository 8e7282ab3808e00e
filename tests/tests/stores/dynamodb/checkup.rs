//! The advice that `doctor` prints.

use std::{
    assert_matches,
    time::{Duration, SystemTime},
};

use aws_smithy_http_client::test_util::infallible_client_fn;
use serde_json::{Value, json};
use tasklock::{
    Locker,
    dynamodb::{
        DynamoLock,
        aws_sdk_dynamodb::{
            Client,
            primitives::{DateTime, DateTimeFormat},
        },
    },
};
use tasklock_tests::{
    Scene,
    servers::{
        Proxy, Remote as _,
        dynamodb::{Emulator, Fault, Kind, TABLE},
    },
    shared::permissions::use_every_feature,
    status, text,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};

async fn advice(store: DynamoLock) -> Vec<String> {
    let advice = Locker::new(store).unwrap().findings().await.unwrap().advice;
    advice.into_iter().map(|advice| format!("{} -> {}", advice.found, advice.change)).collect()
}

fn set_time_to_live(emulator: &Emulator, enabled: bool, attribute: &str) {
    let request =
        json!({"TableName": TABLE, "TimeToLiveSpecification": {"Enabled": enabled, "AttributeName": attribute}});
    emulator.database().update_time_to_live(serde_json::from_value(request).unwrap()).unwrap();
}

#[tokio::test]
async fn a_table_without_time_to_live_is_named() {
    let emulator = Emulator::start().await;
    assert_eq!(advice(emulator.store()).await, [""; 0]);
    assert!(emulator.item("\u{1}check").is_none(), "the check has written");
    set_time_to_live(&emulator, false, "purge_at");
    let found = advice(emulator.store()).await.join("\n");
    assert!(found.contains("no time to live") && found.contains("Enabled=true,AttributeName=purge_at"), "{found}");
    set_time_to_live(&emulator, true, "expires");
    let found = advice(emulator.store()).await.join("\n");
    assert!(found.contains("Enabled=false,AttributeName=expires"), "{found}");
}

#[tokio::test]
async fn a_missing_right_to_write_is_named_and_other_rights_are_optional() {
    let emulator = Emulator::start().await;
    for kind in [Kind::Describe, Kind::Other, Kind::CheckWrite] {
        emulator.proxy().always(kind, "", Fault::Answer(400, "AccessDeniedException"));
    }
    let found = advice(emulator.store()).await;
    assert_matches!(&found[..], [only] if only.contains("allow dynamodb:UpdateItem"));
    let unchecked = Locker::new(emulator.store()).unwrap().findings().await.unwrap().unchecked;
    let needs: Vec<_> = unchecked.iter().map(|check| &check.needs).collect();
    assert_eq!(needs, ["the right dynamodb:DescribeTable", "the right dynamodb:DescribeTimeToLive"]);
}

/// The emulator has no global tables, so this test makes up the replies.
#[tokio::test]
async fn a_global_table_is_named() {
    let emulator = Emulator::empty();
    let of_table = |table: Value| {
        let http = infallible_client_fn(move |_| {
            let expiry = json!({"TimeToLiveStatus": "ENABLED", "AttributeName": "purge_at"});
            http::Response::new(json!({"Table": table, "TimeToLiveDescription": expiry}).to_string())
        });
        let config = emulator.direct().client().config().to_builder().http_client(http).build();
        advice(DynamoLock::new(Client::from_conf(config), TABLE).unwrap())
    };
    let mut table = json!({"GlobalTableVersion": "2019.11.21", "Replicas": [{"RegionName": "eu-west-1"}]});
    let found = of_table(table.clone()).await.join("\n");
    assert!(found.contains("replicas in eu-west-1") && found.contains("Delete={RegionName=eu-west-1}"), "{found}");
    table["MultiRegionConsistency"] = json!("STRONG");
    assert!(of_table(table).await.join("\n").contains("has no transactions"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_actions_cause_no_denial() {
    let emulator = Emulator::start().await;
    let before = emulator.proxy().actions();
    use_every_feature(&Scene::on(&emulator)).await;
    let actions = emulator.proxy().actions();
    assert_eq!(Vec::from_iter(actions.difference(&before)), ["GetItem", "Scan", "UpdateItem"], "{before:?}");
}

/// Starts a proxy whose header `Date` precedes that of the emulator.
async fn with_date(emulator: &Emulator, date: SystemTime) -> Proxy {
    let date = DateTime::from_secs(DateTime::from(date).secs());
    Proxy::with(emulator.port(), move |mut client, mut server| async move {
        let header = format!("\r\ndate: {}\r\n", date.fmt(DateTimeFormat::HttpDate).unwrap());
        let (mut requests, mut to_client) = client.split();
        let (mut replies, mut to_server) = server.split();
        let add_header = async {
            let mut packet = vec![0; 1 << 16];
            while let Ok(length @ 1..) = replies.read(&mut packet).await {
                _ = to_client.write_all(text(&packet[..length]).replacen("\r\n", &header, 1).as_bytes()).await;
            }
        };
        tokio::select! { _ = copy(&mut requests, &mut to_server) => {}, () = add_header => {} }
    })
    .await
}

#[tokio::test]
async fn connect_and_doctor_warn_of_a_clock_that_is_minutes_off() {
    const WARNING: &str = "clock differs from DynamoDB's";
    let emulator = Emulator::start().await;
    let now = SystemTime::now();
    let minute = Duration::from_secs(60);
    for (date, warns) in [(now - minute * 6, true), (now + minute * 60, true), (now + minute * 4, false)] {
        let proxy = with_date(&emulator, date).await;
        let scene = Scene::on(&emulator).at(emulator.url_at(proxy.port()));
        let run = scene.run("run job", "true").await;
        assert_eq!((status(&run), text(&run.stderr).contains(WARNING)), (0, warns), "{run:?}");
        let advice = scene.locker().await.findings().await.unwrap().advice;
        assert_eq!(advice.iter().any(|advice| advice.found.contains(WARNING)), warns, "{advice:?}");
    }
}
