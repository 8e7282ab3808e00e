//! Invalid settings, tables and items. Each error says how to fix the problem.

use std::{assert_matches, time::Duration};

use aws_smithy_http_client::test_util::infallible_client_fn;
use serde_json::{Value, json};
use tasklock::{
    LockError, Locker,
    backend::{AsyncLock, BackendError, Claim, Intent, LeaseId, Mode, wall_micros},
    connect,
    dynamodb::{DynamoError, DynamoLock, aws_sdk_dynamodb::Client},
};
use tasklock_tests::{
    servers::dynamodb::{Emulator, Fault, Kind, REGION, TABLE, request},
    soon,
};

const TTL: Duration = Duration::from_secs(30);

fn cause(error: &BackendError) -> &DynamoError {
    std::error::Error::source(error).and_then(|e| e.downcast_ref()).expect("the backend's own error")
}

#[tokio::test]
async fn addresses() {
    for (address, expected) in [
        ("dynamodb://ab?region=eu-central-1", "3 to 255"),
        ("dynamodb://a%20b%20c?region=eu-central-1", "3 to 255"),
        ("dynamodb://locks?region=EU", "eu-central-1"),
        ("dynamodb://locks?region=eu-central-1&endpoint=nowhere", "http://host:port"),
        ("dynamodb://locks?region=eu-central-1&endpoint=ftp://host", "http://host:port"),
        ("dynamodb://locks?region=eu-central-1&endpoint=http://me:hunter2@host", "without a user"),
        ("dynamodb://locks?regoin=eu-central-1", "did you mean `region`?"),
        ("dynamodb://locks?region=eu-central-1&shards=4", "unknown parameter `shards`"),
        ("dynamodb://locks:80?region=eu-central-1", "dynamodb://table"),
        ("dynamodb://locks/more?region=eu-central-1", "dynamodb://table"),
        ("dynamodb:locks", "write `dynamodb://locks`"),
        ("dynamodb://AKIAEXAMPLE:hunter2@locks?region=eu-central-1", "must not contain credentials"),
    ] {
        let error = connect(address).await.unwrap_err();
        let text = format!("{error} {error:?}");
        assert!(text.contains(expected), "{address}: {text}");
        assert!(!text.contains("hunter2"), "{address}: {text}");
        assert!(!error.is_contended(), "{address}");
    }
}

#[tokio::test]
async fn settings() {
    let build = || DynamoLock::builder("locks").region(REGION);
    for timeout in [Duration::ZERO, Duration::from_millis(49), Duration::from_secs(61)] {
        let error = build().call_timeout(timeout).open().await.unwrap_err();
        assert!(error.to_string().contains("50 ms to 60 s"), "{error}");
    }
    let store = build().endpoint("https://dynamodb.eu-central-1.amazonaws.com").open().await.unwrap();
    assert_eq!(store.table(), "locks");
    let shown = format!("{store:?} {:?}", build().endpoint("http://me:hunter2@host"));
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[tokio::test]
async fn a_missing_table() {
    let emulator = Emulator::empty();
    let store = emulator.store();
    let error = store.check().await.unwrap_err();
    assert_matches!(&error, DynamoError::NoTable { table } if table == TABLE);
    for error in [
        store.try_acquire(&request("job", TTL)).await.unwrap_err(),
        store.ping().await.unwrap_err(),
        store.release(&Claim::of(&request("job", TTL))).await.unwrap_err(),
    ] {
        assert!(!error.is_retryable() && error.to_string().contains("create_table()"), "{error}");
    }
}

#[tokio::test]
async fn a_table_with_another_schema() {
    for (key, kind) in [("id", "S"), ("pk", "N")] {
        let emulator = Emulator::empty();
        let create = json!({
            "TableName": TABLE, "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": key, "AttributeType": kind}],
            "KeySchema": [{"AttributeName": key, "KeyType": "HASH"}],
        });
        emulator.database().create_table(serde_json::from_value(create).unwrap()).unwrap();
        let store = emulator.store();
        for error in [
            store.check().await.unwrap_err(),
            store.create_table([("", ""); 0]).await.unwrap_err(),
            cause(&store.try_acquire(&request("job", TTL)).await.unwrap_err()).clone(),
        ] {
            assert_matches!(error, DynamoError::KeySchema { .. }, "{key} {kind}: {error}");
        }
    }
}

#[tokio::test]
async fn missing_rights_and_refused_credentials_are_explained() {
    let emulator = Emulator::start().await;
    let store = emulator.store();
    for (code, expected) in [
        ("AccessDeniedException", "allow dynamodb:GetItem"),
        ("UnrecognizedClientException", "no credentials that AWS accepts"),
        ("ExpiredTokenException", "no credentials that AWS accepts"),
    ] {
        emulator.proxy().next(Kind::Check, Fault::Answer(400, code));
        let error = store.check().await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn throttling_keeps_the_reason_of_aws() {
    const REASON: &str = "TableWriteKeyRangeThroughputExceeded";
    let emulator = Emulator::empty();
    for (code, field) in [
        ("ProvisionedThroughputExceededException", "ThrottlingReasons"),
        ("RequestLimitExceeded", "ThrottlingReasons"),
        ("ThrottlingException", "throttlingReasons"),
    ] {
        let body = json!({"__type": code, "message": "Check for a hot key", field: [{"reason": REASON}]}).to_string();
        let http = infallible_client_fn(move |_| http::Response::builder().status(400).body(body.clone()).unwrap());
        let config = emulator.direct().client().config().to_builder().http_client(http).build();
        let store = DynamoLock::new(Client::from_conf(config), TABLE).unwrap();
        let error = store.try_acquire(&request("job", TTL)).await.unwrap_err();
        assert!([REASON, "Check for a hot key"].iter().all(|part| error.to_string().contains(part)), "{error}");
        // Programs may compare the code.
        assert_matches!(cause(&error), DynamoError::Throttled { code: bare, .. } if bare == code, "{error:?}");
    }
}

/// Two clients create the same table at once, and both succeed.
#[tokio::test]
async fn a_table_is_made() {
    let emulator = Emulator::empty();
    let stores = [emulator.store(), emulator.store()];
    // DynamoDB may not show a new table at once.
    emulator.proxy().next(Kind::Describe, Fault::Answer(400, "ResourceNotFoundException"));
    let (first, second) = tokio::join!(
        stores[0].create_table([("team", "billing"), ("stage", "test")]),
        stores[1].create_table([("team", "other")]),
    );
    first.unwrap();
    second.unwrap();
    let parse = |request: Value| serde_json::from_value(request).unwrap();
    let ttl = emulator.database().describe_time_to_live(serde_json::from_value(json!({"TableName": TABLE})).unwrap());
    let ttl = serde_json::to_value(ttl.unwrap()).unwrap();
    assert_eq!(ttl["TimeToLiveDescription"]["AttributeName"], "purge_at", "{ttl}");
    let table = emulator.database().describe_table(parse(json!({"TableName": TABLE}))).unwrap();
    let table = serde_json::to_value(table).unwrap();
    assert_eq!(table["Table"]["BillingModeSummary"]["BillingMode"], "PAY_PER_REQUEST", "{table}");
    let arn = table["Table"]["TableArn"].clone();
    let tags = emulator.database().list_tags_of_resource(serde_json::from_value(json!({"ResourceArn": arn})).unwrap());
    let tags = serde_json::to_value(tags.unwrap()).unwrap().to_string();
    assert!(tags.contains("team") && (tags.contains("billing") || tags.contains("other")), "{tags}");
    stores[0].check().await.unwrap();
}

/// `create_table` does not wait for a table that is being deleted or is archived.
#[tokio::test(start_paused = true)]
async fn a_table_that_cannot_be_used() {
    let emulator = Emulator::empty();
    for (status, is_ready) in [("DELETING", false), ("ARCHIVED", false), ("ACTIVE", true)] {
        let table = json!({"Table": {
            "TableName": TABLE, "TableStatus": status, "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}],
        }});
        let http = infallible_client_fn(move |request| {
            let target = request.headers().get("x-amz-target").and_then(|target| target.to_str().ok());
            let (code, body) = match target.unwrap_or_default().rsplit('.').next() {
                Some("CreateTable") => (400, json!({"__type": "ResourceInUseException"})),
                Some("DescribeTable") => (200, table.clone()),
                _ => (200, json!({"TimeToLiveDescription": {"AttributeName": "purge_at"}})),
            };
            http::Response::builder().status(code).body(body.to_string()).unwrap()
        });
        let config = emulator.direct().client().config().to_builder().http_client(http).build();
        let store = DynamoLock::new(Client::from_conf(config), TABLE).unwrap();
        let made = soon("the next step", store.create_table([("", ""); 0])).await;
        assert_eq!(made.is_ok(), is_ready, "{status}: {made:?}");
        assert!(made.is_ok() || made.unwrap_err().to_string().contains(status));
    }
}

fn held() -> Value {
    json!({
        "pk": {"S": "job"}, "fmt": {"N": "1"}, "own": {"S": LeaseId::from_u128(7).to_string()}, "hb": {"N": "3"},
        "ld": {"N": "30000"}, "tok": {"N": "41"}, "purge_at": {"N": "4000000000"},
        "holder": {"M": {
            "name": {"S": "w"}, "host": {"S": "h"}, "pid": {"N": "9"}, "app": {"S": "a"}, "since": {"N": "1700000000"},
        }},
    })
}

/// The error for a damaged item names the lock and the attribute.
#[tokio::test(start_paused = true)]
async fn damaged_items() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    for (name, value) in [
        ("own", json!({"N": "7"})),
        ("own", json!({"S": "7"})),
        ("own", json!({"S": "ABCDEFABCDEFABCDEFABCDEFABCDEFAB"})),
        ("hb", json!({"S": "3"})),
        ("hb", json!({"N": "-1"})),
        ("ld", json!({"S": "30000"})),
        ("ld", json!({"N": "0.5"})),
        ("ld", json!({"N": u64::MAX.to_string()})),
        ("tok", json!({"S": "41"})),
        ("tok", json!({"N": "1e30"})),
        ("fmt", json!({"S": "1"})),
        ("gone_at", json!({"S": "7"})),
        ("hb", Value::Null),
        ("tok", Value::Null),
    ] {
        let mut item = held();
        item[name] = value.clone();
        item.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        emulator.put(&item);
        let mut poll = request("job", TTL);
        poll.intent = Intent::Poll { attempt: 1 };
        for error in [
            store.try_acquire(&request("job", TTL)).await.unwrap_err(),
            store.try_acquire(&poll).await.unwrap_err(),
            store.inspect(&poll.key).await.unwrap_err(),
        ] {
            let is_named =
                matches!(cause(&error), DynamoError::Damaged { key, what, .. } if key == "job" && what.contains(name));
            assert!(is_named && !error.is_retryable(), "{name} = {value}: {error}");
        }
    }
    // A free lock with a damaged item is not granted, and the item stays unchanged.
    for (name, value) in [
        ("hb", json!({"S": "x"})),
        ("hb", json!({"N": "-1"})),
        ("tok", json!({"S": "x"})),
        ("tok", json!({"N": "-7"})),
        ("tok", json!({"N": "1e30"})),
        ("tok", json!({"N": u64::MAX.to_string()})),
        ("gone_at", json!({"S": "7"})),
    ] {
        let mut item = held();
        item.as_object_mut().unwrap().remove("own");
        item[name] = value.clone();
        emulator.put(&item);
        let before = emulator.item("job");
        let error = store.try_acquire(&request("job", TTL)).await.unwrap_err();
        let is_named = matches!(cause(&error), DynamoError::Damaged { what, .. } if what.contains(name));
        assert!(is_named && !error.is_retryable(), "{name} = {value}: {error}");
        assert_eq!(emulator.item("job"), before, "{name} = {value}: the item was touched");
    }
    // `holder` is only information for people, so other types are accepted.
    let mut item = held();
    item["holder"] = json!({"S": "somebody"});
    emulator.put(&item);
    let state = store.inspect(&request("job", TTL).key).await.unwrap();
    assert_eq!(state.holder.unwrap().owner.name(), "unknown");
}

/// Absurd but valid numbers cause neither a take-over nor an overflow.
#[tokio::test(start_paused = true)]
async fn absurd_numbers_cause_no_take_over() {
    let emulator = Emulator::start().await;
    let lock = Locker::builder(emulator.direct()).prefix("").build().unwrap();
    for since in ["0", "18446744073709551615"] {
        let mut item = held();
        item["ld"] = json!({"N": i64::MAX.to_string()});
        item["holder"]["M"]["since"] = json!({"N": since});
        emulator.put(&item);
        let before = emulator.item("job");
        assert!(lock.acquire_if_free("job").await.unwrap().is_none());
        let error = lock.key("job").wait(Duration::from_secs(60)).acquire().await.unwrap_err();
        assert!(error.is_contended() && error.holder().is_some(), "{error}");
        assert!(lock.inspect("job").await.is_ok());
        assert_eq!(emulator.item("job"), before);
    }
}

/// An item in a newer format is not changed, whether the lock is free or held.
#[tokio::test(start_paused = true)]
async fn items_of_a_later_version() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    for is_held in [true, false] {
        let mut item = held();
        item["fmt"] = json!({"N": "2"});
        if !is_held {
            item.as_object_mut().unwrap().remove("own");
        }
        emulator.put(&item);
        let before = emulator.item("job");
        let late = request("job", TTL);
        let mut withdrawn = Claim::of(&late);
        withdrawn.in_doubt = true;
        let power = store.extensions().revoke.unwrap();
        for error in [
            store.try_acquire(&late).await.unwrap_err(),
            store.inspect(&late.key).await.unwrap_err(),
            store.release(&withdrawn).await.unwrap_err(),
            power.revoke(&late.key, None).await.unwrap_err(),
        ] {
            let newer = matches!(cause(&error), DynamoError::NewerFormat { found: 2, known: 1, .. });
            assert!(newer && !error.is_retryable(), "{error}");
        }
        assert_eq!(emulator.item("job"), before, "touched an item of a later version");
    }
}

/// Format 1 is frozen: every later version must read and write these attributes.
#[tokio::test(start_paused = true)]
async fn the_format_is_frozen() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    emulator.put(&held());
    let state = store.inspect(&request("job", TTL).key).await.unwrap();
    let holder = state.holder.unwrap();
    assert_eq!(
        (holder.owner.name(), holder.owner.host(), holder.owner.pid(), holder.owner.application()),
        ("w", "h", 9, "a")
    );
    assert_eq!((holder.remaining, holder.token.map(u64::from)), (Some(TTL), Some(41)));

    let mut claim = Claim::for_release(request("job", TTL).key, LeaseId::from_u128(7));
    claim.in_doubt = true;
    assert_eq!(store.release(&claim).await.unwrap(), tasklock::backend::ReleaseReply::Released);
    let written = request("job", TTL);
    store.try_acquire(&written).await.unwrap();
    let item = serde_json::to_value(emulator.item("job").unwrap()).unwrap();
    let mut names: Vec<_> =
        item.as_object().unwrap().keys().map(String::as_str).filter(|n| !n.starts_with("gone")).collect();
    names.sort_unstable();
    assert_eq!(names, ["fmt", "hb", "holder", "ld", "own", "pk", "purge_at", "tok"]);
    for (name, value) in [
        ("pk", json!({"S": "job"})),
        ("fmt", json!({"N": "1"})),
        ("own", json!({"S": written.lease_id.to_string()})),
        ("hb", json!({"N": "4"})),
        ("ld", json!({"N": "30000"})),
        ("tok", json!({"N": "42"})),
    ] {
        assert_eq!(item[name], value, "{name}");
    }
    assert_eq!(item["gone"], json!({"SS": [LeaseId::from_u128(7).to_string()]}));
}

/// A lock remembers withdrawn lease IDs for at least 15 minutes, and forgets them later.
#[tokio::test(start_paused = true)]
async fn old_withdrawals_are_forgotten() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    let [before, last, now, again] = [(); 4].map(|()| request("job", TTL));
    let mut item = held();
    item.as_object_mut().unwrap().remove("own");
    item["gone"] = json!({"SS": [last.lease_id.to_string()]});
    item["gone_before"] = json!({"SS": [before.lease_id.to_string()]});
    item["gone_at"] = json!({"N": "7"});
    emulator.put(&item);
    for withdrawn in [&last, &before] {
        let error = store.try_acquire(withdrawn).await.unwrap_err();
        assert_matches!(cause(&error), DynamoError::Withdrawn, "{error}");
    }
    let all = |name: &str| {
        serde_json::to_value(&emulator.item("job").unwrap()[name]).unwrap()["SS"].as_array().unwrap().len()
    };
    for withdrawn in [&now, &again, &again] {
        let mut claim = Claim::of(withdrawn);
        claim.in_doubt = true;
        assert_eq!(store.release(&claim).await.unwrap(), tasklock::backend::ReleaseReply::NotHeld);
    }
    assert_eq!(
        (all("gone") + all("gone_before")),
        3,
        "two withdrawals of this period, and the last one of the previous period"
    );
    for withdrawn in [&last, &now, &again] {
        let error = store.try_acquire(withdrawn).await.unwrap_err();
        assert_matches!(cause(&error), DynamoError::Withdrawn, "{error}");
    }
    store.try_acquire(&before).await.unwrap();
    assert_eq!(emulator.held(), 1, "withdrawals from two periods ago must be forgotten");
    let ahead = wall_micros() / 1_000_000;
    let mut item = serde_json::to_value(emulator.item("job").unwrap()).unwrap();
    item["gone_at"] = json!({"N": ahead.to_string()});
    emulator.put(&item);
    let mut claim = Claim::of(&request("job", TTL));
    claim.in_doubt = true;
    store.release(&claim).await.unwrap();
    assert_eq!(
        (all("gone"), all("gone_before")),
        (3, 1),
        "the withdrawal must join the period that a client with a fast clock began"
    );
}

/// A long owner name must not make a write fail or cost more.
#[tokio::test(start_paused = true)]
async fn long_owner_names_are_shortened() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    let mut wordy = request(&"k".repeat(512), TTL);
    wordy.owner = tasklock::inspect::Owner::recorded("ä".repeat(5_000), "h".repeat(5_000), 1, "");
    store.try_acquire(&wordy).await.unwrap();
    let item = serde_json::to_string(&emulator.item(wordy.key.as_str()).unwrap()).unwrap();
    assert!(item.len() < 1_300, "{} bytes of JSON", item.len());
}

#[tokio::test(start_paused = true)]
async fn unsupported_requests_are_refused() {
    let emulator = Emulator::start().await;
    let mut member = request("job", TTL);
    member.mode = Mode::Member;
    let error = emulator.direct().try_acquire(&member).await.unwrap_err();
    assert!(error.to_string().contains("Member") && !error.is_retryable(), "{error}");
    assert_eq!(emulator.held(), 0);
    let LockError::InvalidOption(error) = DynamoLock::new(emulator.direct().client().clone(), "x").unwrap_err() else {
        panic!("another error")
    };
    assert_eq!((error.option, error.value.as_str()), ("table", "\"x\""));
}
