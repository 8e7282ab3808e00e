//! The identity of a client, with profiles, roles and files as people save them.

use tasklock_tests::{
    aws::{self, CONTAINER_KEY, Machine, TOKEN},
    saved,
    servers::{
        Server as _,
        s3::{Minio, url},
    },
};

const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn";

async fn machine() -> Machine {
    Machine::new(Minio::shared().await, |port| url("locks/team", port)).await
}

#[tokio::test]
async fn credentials_with_a_line_break_are_named() {
    aws::credentials_with_a_line_break_are_named(&machine().await).await;
}

#[tokio::test]
async fn a_token_of_a_container_needs_no_printable_ascii() {
    aws::a_token_of_a_container_needs_no_printable_ascii(&machine().await).await;
}

/// Such texts come from Windows, and from a word processor. `object_store` panics for them.
#[tokio::test]
async fn credentials_outside_ascii_are_named() {
    let machine = machine().await;
    for (key, fault) in [("\u{feff}hunter2", "a byte order mark"), ("“hunter2”", "a curly quote")] {
        let variables = format!("AWS_ACCESS_KEY_ID={key} AWS_SECRET_ACCESS_KEY=hunter2");
        machine.fails(&variables, &[&format!("AWS_ACCESS_KEY_ID has {fault}")]).await;
    }
    machine.save(".aws/credentials", "[work]\naws_access_key_id = “other”\naws_secret_access_key = hunter2\n");
    machine.fails("AWS_PROFILE=work", &["the access key has a curly quote"]).await;
}

#[tokio::test]
async fn a_role_is_read_in_each_encoding() {
    aws::a_role_is_read_in_each_encoding(&machine().await).await;
}

#[tokio::test]
async fn files_that_the_sdk_rejects_are_read() {
    aws::files_that_the_sdk_rejects_are_read(&machine().await).await;
}

#[tokio::test]
async fn a_throttled_web_identity_is_retried() {
    let machine = machine().await;
    machine.save("token", TOKEN);
    machine.fail_sts(1, 400, "Throttling");
    machine.logs_in(WEB_IDENTITY).await;
}

#[tokio::test]
async fn an_unverified_web_identity_is_retried() {
    aws::an_unverified_web_identity_is_retried(&machine().await).await;
}

#[tokio::test]
async fn a_container_that_is_down_is_retried() {
    aws::an_outage_of_a_container_is_retried(&machine().await, 1, 0).await;
}

#[tokio::test]
async fn a_refusal_or_a_broken_profile_is_not_retried() {
    aws::a_refusal_or_a_broken_profile_is_not_retried(&machine().await).await;
}

#[tokio::test]
async fn only_the_profile_of_the_address_comes_before_a_container() {
    let machine = machine().await;
    machine.fails("AWS_PROFILE=prod", &["`prod`: no AWS file has credentials"]).await;
    machine.save(".aws/credentials", machine.profile("prod"));
    let container = "AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/container";
    let run = machine.run(&format!("{container} AWS_PROFILE=prod")).await;
    assert_eq!(run.keys, [CONTAINER_KEY]);
    assert!(run.messages.contains("the container's role, and not the profile \"prod\" of AWS_PROFILE"), "{run:?}");
    assert_eq!(machine.logs_in(&format!("{container} TASKLOCK_URL={}&profile=prod", machine.url())).await, "");
}

#[tokio::test]
async fn token_files_work_as_people_save_them() {
    let machine = machine().await;
    let container = "AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/guarded AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token";
    for (variables, save) in [(WEB_IDENTITY, saved::as_utf16 as saved::Form), (container, saved::with_bom)] {
        machine.save("token", save(&format!("{TOKEN}\n")));
        machine.logs_in(variables).await;
        machine.save("token", format!("{TOKEN}\n{TOKEN}"));
        machine.fails(variables, &["`token` must contain only the token"]).await;
        machine.save("token", "");
        machine.fails(variables, &["`token` is empty"]).await;
    }
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[tokio::test]
    async fn an_outage_of_sts_is_retried() {
        aws::an_outage_of_sts_is_retried(&machine().await, 1).await;
    }

    #[tokio::test]
    async fn a_failed_refresh_is_logged_once() {
        let machine = machine().await;
        let variables = format!("AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/once TASKLOCK_URL={}&ttl=9s", machine.url());
        let run = machine.run_program(&variables, &["/bin/sleep", "14"]).await;
        assert!(run.status == 0 && run.messages.matches("using the previous credentials").count() == 1, "{run:?}");
    }
}
