//! The identity of a client, with profiles, roles and files as people save them.

use aws_smithy_http_client::Builder;
use tasklock::dynamodb::{
    DynamoLock,
    aws_sdk_dynamodb::{
        Client, Config,
        config::{BehaviorVersion, Region},
    },
};
use tasklock_tests::{
    aws::{self, CONTAINER_KEY, Machine, TOKEN},
    saved,
    servers::{
        Remote as _,
        dynamodb::{Emulator, REGION, TABLE},
    },
};

const CONTAINER: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/container";

async fn start() -> (Emulator, Machine) {
    let emulator = Emulator::start().await;
    let machine = Machine::new(&emulator, |port| emulator.url_at(port)).await;
    (emulator, machine)
}

#[tokio::test]
async fn credentials_with_a_line_break_are_named() {
    let (emulator, machine) = start().await;
    aws::credentials_with_a_line_break_are_named(&machine).await;
    let without_region =
        Machine::new(&emulator, |port| emulator.url_at(port).replace(&format!("region={REGION}&"), ""));
    without_region.await.fails("AWS_REGION=us-east-1\n", &["AWS_REGION has a line break"]).await;
}

#[tokio::test]
async fn a_token_of_a_container_needs_no_printable_ascii() {
    let (_emulator, machine) = start().await;
    aws::a_token_of_a_container_needs_no_printable_ascii(&machine).await;
}

/// Some emulators accept any credentials. Ours accepts any session token.
#[tokio::test]
async fn credentials_outside_ascii_reach_the_store() {
    let (_emulator, machine) = start().await;
    let run = machine.run("AWS_ACCESS_KEY_ID=“test” AWS_SECRET_ACCESS_KEY=hunter2").await;
    assert_eq!(run.keys, ["“test”"], "{run:?}");
    machine.logs_in("AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=hunter2 AWS_SESSION_TOKEN=“a\tb”").await;
}

#[tokio::test]
async fn a_role_is_read_in_each_encoding() {
    let (_emulator, machine) = start().await;
    aws::a_role_is_read_in_each_encoding(&machine).await;
}

#[tokio::test]
async fn files_that_the_sdk_rejects_are_read() {
    let (_emulator, machine) = start().await;
    aws::files_that_the_sdk_rejects_are_read(&machine).await;
}

#[tokio::test]
async fn an_outage_of_sts_is_retried() {
    let (_emulator, machine) = start().await;
    aws::an_outage_of_sts_is_retried(&machine, 8).await;
}

#[tokio::test]
async fn a_throttled_container_or_sts_is_retried() {
    let (_emulator, machine) = start().await;
    aws::an_outage_of_a_container_is_retried(&machine, 4, 429).await;
    machine.save("token", TOKEN);
    machine.fail_sts(4, 400, "IDPCommunicationError");
    machine.logs_in("AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn").await;
}

#[tokio::test]
async fn an_unverified_web_identity_is_retried() {
    let (_emulator, machine) = start().await;
    aws::an_unverified_web_identity_is_retried(&machine).await;
}

#[tokio::test]
async fn a_profile_without_its_secret_names_that_key() {
    let (_emulator, machine) = start().await;
    machine.save(".aws/credentials", "[default]\naws_access_key_id = own\n");
    machine.fails("", &["aws_secret_access_key"]).await;
}

#[tokio::test]
async fn a_refusal_or_a_broken_profile_is_not_retried() {
    let (_emulator, machine) = start().await;
    aws::a_refusal_or_a_broken_profile_is_not_retried(&machine).await;
    machine.fails("", &["no variable, AWS file or role"]).await;
}

#[tokio::test]
async fn a_client_without_a_provider_fails_at_once() {
    let config = Config::builder().behavior_version(BehaviorVersion::latest()).region(Region::new(REGION));
    let config = config.endpoint_url("http://127.0.0.1:1").http_client(Builder::new().build_http());
    let error = DynamoLock::new(Client::from_conf(config.build()), TABLE).unwrap().check().await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("no credentials provider"), "{error}");
}

#[tokio::test]
async fn no_container_replaces_a_profile_in_silence() {
    let (_emulator, machine) = start().await;
    for variable in ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"] {
        let run = machine.run(&format!("{CONTAINER} {variable}=prod")).await;
        assert!(run.keys == [CONTAINER_KEY] && run.messages.contains(variable), "{run:?}");
    }
    machine.save(".aws/credentials", saved::as_utf16(&machine.profile("default")));
    assert_eq!(machine.logs_in(CONTAINER).await, "");
}

#[tokio::test]
async fn a_file_in_another_encoding_supplies_the_region() {
    let (_emulator, machine) = start().await;
    machine.save(".aws/credentials", machine.profile("default"));
    let (_, endpoint) = machine.url().split_once("endpoint=").unwrap();
    machine.save(".aws/config", saved::with_latin1_comment(&format!("[default]\nregion = {REGION}\n")));
    assert_eq!(machine.logs_in(&format!("TASKLOCK_URL=dynamodb://{TABLE}?endpoint={endpoint}")).await, "");
}

#[tokio::test]
async fn a_token_file_that_the_sdk_cannot_use_is_named() {
    let (_emulator, machine) = start().await;
    let container = "AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/guarded AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token";
    let web_identity = "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn";
    for (variables, content, cause) in [
        (container, format!("{TOKEN}\n").into_bytes(), "`token` has a line break"),
        (web_identity, saved::with_bom(TOKEN), "`token` has a byte order mark"),
    ] {
        machine.save("token", content);
        machine.fails(variables, &[cause]).await;
        machine.save("token", TOKEN);
        machine.logs_in(variables).await;
    }
}

/// The profile would have supplied the region, but a missing region is not the cause.
#[tokio::test]
async fn a_misspelt_profile_is_named_before_its_region() {
    let (emulator, _) = start().await;
    let machine = Machine::new(&emulator, |port| emulator.url_at(port).replace(&format!("region={REGION}&"), "")).await;
    machine.save(".aws/config", format!("[profile shop]\nregion = {REGION}\n"));
    machine.fails("AWS_PROFILE=shpo", &["no AWS file defines the profile \"shpo\""]).await;
}

#[tokio::test]
async fn both_spellings_of_the_default_profile_must_agree_on_a_region_that_they_supply() {
    let (emulator, _) = start().await;
    let machine = Machine::new(&emulator, |port| emulator.url_at(port).replace(&format!("region={REGION}&"), "")).await;
    machine.save(".aws/credentials", machine.profile("default"));
    let save_with = |first: &str| {
        let defaults = format!("[profile default]\nregion = {first}\n[default]\nregion = {REGION}\n");
        machine.save(".aws/config", defaults + "[profile shop]\nrole_arn = arn\nsource_profile = default\n");
    };
    save_with("ap-south-1");
    for variables in ["", "AWS_PROFILE=shop", "AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=hunter2"] {
        machine.fails(variables, &["`[profile default]` and `[default]`", "different regions"]).await;
    }
    machine.logs_in(&format!("AWS_REGION={REGION}")).await;
    save_with(REGION);
    machine.logs_in("").await;
}

#[tokio::test]
async fn an_empty_variable_names_no_profile() {
    let (_emulator, machine) = start().await;
    machine.save(".aws/credentials", machine.profile("default"));
    assert_eq!(machine.logs_in(&format!("{CONTAINER} AWS_PROFILE=")).await, "");
}

#[tokio::test]
async fn dual_stack_and_fips_meet_each_source_of_an_endpoint() {
    let (_emulator, machine) = start().await;
    machine.save(".aws/credentials", machine.profile("default"));
    let (address, endpoint) = machine.url().split_once("&endpoint=").unwrap();
    for (variable, config) in [
        (format!("AWS_ENDPOINT_URL={endpoint}"), String::new()),
        (format!("AWS_ENDPOINT_URL_DYNAMODB={endpoint}"), String::new()),
        (String::new(), format!("[default]\nendpoint_url = {endpoint}")),
        (String::new(), format!("[default]\nservices = own\n[services own]\ndynamodb =\n  endpoint_url = {endpoint}")),
    ] {
        machine.save(".aws/config", config);
        // If the client missed the endpoint, the proxy would keep its request on this machine.
        let variables = format!("TASKLOCK_URL={address} HTTPS_PROXY=MOCK {variable}");
        machine.logs_in(&format!("{variables} AWS_USE_DUALSTACK_ENDPOINT=true")).await;
        machine.fails(&format!("{variables} AWS_USE_FIPS_ENDPOINT=true"), &["AWS_USE_FIPS_ENDPOINT"]).await;
    }
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    /// The SDK pauses between its own retries of these failures.
    #[tokio::test]
    async fn a_container_that_is_down_is_retried() {
        let (_emulator, machine) = start().await;
        for status in [503, 0] {
            aws::an_outage_of_a_container_is_retried(&machine, 12, status).await;
        }
    }

    /// The issuer hands out expired keys, and fails from then on.
    #[tokio::test]
    async fn expired_keys_that_aws_accepts_keep_a_lock() {
        let (_emulator, machine) = start().await;
        let variables = format!("AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/once TASKLOCK_URL={}&ttl=9s", machine.url());
        let run = machine.run_program(&variables, &["/bin/sleep", "16"]).await;
        assert_eq!(run.status, 0, "{run:?}");
    }

    /// Either the request to DynamoDB times out first, or the SDK gives up with the reply of STS.
    #[tokio::test]
    async fn a_long_outage_of_sts_is_named() {
        let (_emulator, machine) = start().await;
        machine.save("token", TOKEN);
        machine.fail_sts(1000, 503, "ServiceUnavailable");
        let run = machine.run("AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn").await;
        let has_reply = run.messages.contains("loading credentials") && run.messages.contains("ServiceUnavailable");
        assert!(has_reply || run.messages.contains("check STS"), "{run:?}");
        assert!(run.status != 0 && run.keys.is_empty(), "{run:?}");
    }
}
