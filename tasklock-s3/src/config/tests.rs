//! These tests build no client, and so send no request.

use object_store::aws::AmazonS3ConfigKey as Key;

use super::*;

const KEYS: &str = "AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=hunter2";
const LOCAL: &str = "s3://locks?endpoint=http://127.0.0.1:1";

/// `environment` has the form `A=1 B=2`.
fn settings(url: &str, environment: &str) -> Result<Settings, LockError> {
    let variables = |name: &str| {
        let mut pairs = environment.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.find(|(known, _)| *known == name).map(|(_, value)| value.to_owned())
    };
    let config = S3Config::from_url(url)?;
    config.settings(config.key_source(&variables)?, None, &variables)
}

#[track_caller]
fn assert_refused(url: &str, environment: &str, parts: &[&str]) {
    let error = settings(url, environment).err().unwrap();
    assert!(parts.iter().all(|part| error.to_string().contains(part)), "{error}");
    assert!(!error.is_retryable() && !format!("{error:?}").contains("hunter2"), "{error:?}");
}

#[test]
fn the_address_overrides_the_environment() {
    let place = |url: &str, environment: &str| {
        let settings = settings(url, &format!("{KEYS} {environment}")).unwrap();
        format!("{} {}", settings.region, settings.endpoint)
    };
    let general = "AWS_DEFAULT_REGION=a AWS_ENDPOINT_URL=http://127.0.0.1:3";
    let all = format!("{general} AWS_REGION=b AWS_ENDPOINT_URL_S3=http://127.0.0.1:2");
    assert_eq!(place("s3://locks", general), "a http://127.0.0.1:3/");
    assert_eq!(place("s3://locks", &all), "b http://127.0.0.1:2/");
    assert_eq!(place(&format!("{LOCAL}&region=c"), &all), "c http://127.0.0.1:1/");
    assert_eq!(place(LOCAL, ""), "us-east-1 http://127.0.0.1:1/");
    assert_refused("s3://locks", KEYS, &["region=", "AWS_REGION"]);
    assert_refused("s3://locks", &format!("{KEYS} AWS_ENDPOINT_URL=me:hunter2@host"), &["AWS_ENDPOINT_URL", "http://"]);
}

#[test]
fn each_partition_has_its_hosts() {
    for (region, domain) in [
        ("eu-central-1", "amazonaws.com"),
        ("us-gov-west-1", "amazonaws.com"),
        ("cn-north-1", "amazonaws.com.cn"),
        ("eusc-de-east-1", "amazonaws.eu"),
        ("us-isob-east-1", "sc2s.sgov.gov"),
    ] {
        let identity = "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn";
        let found = settings(&format!("s3://locks?region={region}"), identity).unwrap();
        assert_eq!(found.bucket_url, format!("https://s3.{region}.{domain}/locks"));
        let KeySource::WebIdentity(identity) = found.keys else { panic!("no web identity") };
        assert_eq!(identity.sts(region), format!("https://sts.{region}.{domain}"));
        let found = settings(&format!("s3://locks?region={region}&addressing_style=virtual"), KEYS).unwrap();
        assert_eq!(found.bucket_url, format!("https://locks.s3.{region}.{domain}"));
    }
}

#[test]
fn the_first_source_of_keys_is_used() {
    let sources = [
        (KEYS, "AWS_ACCESS_KEY_ID"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn", "the web identity's role"),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/keys", "the container's role"),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:1 AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token",
            "the container's role",
        ),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:1", "the container's role"),
        ("", "the profile"),
    ];
    let mut environment = "AWS_PROFILE=work AWS_EC2_METADATA_DISABLED=true".to_owned();
    for (variables, name) in sources.into_iter().rev() {
        environment = format!("{environment} {variables}");
        assert_eq!(settings(LOCAL, &environment).unwrap().keys.name(), name);
    }
    assert_eq!(
        settings("s3://a:b@locks?endpoint=http://127.0.0.1:1", &environment).unwrap().keys.name(),
        "the address"
    );
}

#[test]
fn the_profile_of_the_address_comes_before_the_role_of_a_container() {
    for (environment, name) in [
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/keys", "the profile"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:1", "the profile"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn", "the web identity's role"),
        (KEYS, "AWS_ACCESS_KEY_ID"),
    ] {
        assert_eq!(settings(&format!("{LOCAL}&profile=work"), environment).unwrap().keys.name(), name);
    }
}

#[test]
fn the_metadata_service_can_be_excluded() {
    let service = "AWS_EC2_METADATA_SERVICE_ENDPOINT=http://127.0.0.1:1/";
    for value in ["true", "TRUE"] {
        let environment = format!("{service} AWS_EC2_METADATA_DISABLED={value}");
        assert_refused(LOCAL, &environment, &["AWS_EC2_METADATA_DISABLED", "set AWS_ACCESS_KEY_ID"]);
    }
    let keys = settings(LOCAL, &format!("{service} AWS_EC2_METADATA_DISABLED=false")).unwrap().keys;
    let KeySource::Role { name: keys::INSTANCE, settings } = keys else { panic!("{}", keys.name()) };
    assert_eq!(settings, [(Key::MetadataEndpoint, "http://127.0.0.1:1".to_owned())]);
}

/// In each case, `object_store` alone would use the instance's role, or name no variable.
#[test]
fn half_of_a_source_is_refused() {
    for (environment, missing) in [
        ("AWS_ACCESS_KEY_ID=dummy", "without AWS_SECRET_ACCESS_KEY"),
        ("AWS_SECRET_ACCESS_KEY=hunter2", "without AWS_ACCESS_KEY_ID"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE=token", "without AWS_ROLE_ARN"),
    ] {
        assert_refused(LOCAL, environment, &[missing]);
    }
}

#[test]
fn invalid_addresses_are_explained() {
    for (url, advice) in [
        ("s3://", "s3://bucket"),
        ("s3:///folder", "s3://bucket"),
        ("s3://ab", "3 to 255"),
        ("s3://minio:9000/locks", "?endpoint="),
        ("s3://one,two", "several hosts"),
        ("s3://locks//a", "no `//`"),
        ("s3://locks/a%0Ab", "control character"),
        (&format!("s3://locks/{}", "a".repeat(256)), "255"),
        (&format!("s3://locks/{}", "a/".repeat(451)), "900"),
        ("s3://locks/a#b", "`%23`"),
        ("s3://hunter2@locks", "incomplete credentials"),
        ("s3://:hunter2@locks", "incomplete credentials"),
        ("s3://key:hunter2/x@locks", "`%2F`"),
        ("s3://key:hunter2@locks?password_file=f", "remove one"),
        ("s3://locks?region=", "eu-central-1"),
        ("s3://locks?region=a.b/c", "eu-central-1"),
        ("s3://locks?regoin=a", "did you mean `region`"),
        ("s3://locks?endpoint=minio:9000", "http://host:port"),
        ("s3://locks?endpoint=http://me:hunter2@host", "without a user"),
        ("s3://locks?endpoint=http://a{b", "http://host:port"),
        ("s3://locks?endpoint=http://127.0.0.1:1/locks", "without the bucket's name"),
        ("s3://locks?endpoint=https://locks.s3.example/", "without the bucket's name"),
        ("s3://locks?addressing_style=host", "`path` or `virtual`"),
        (&format!("{LOCAL}&addressing_style=virtual"), "host name"),
        ("s3://Locks?region=a&addressing_style=virtual", "lower-case"),
        ("s3://locks?sse=kms", "`aws:kms`"),
        ("s3://locks?sse=AES256&kms_key=k", "`sse=aws:kms`"),
        ("s3://locks?kms_key=a%0Ab", "ARN"),
        ("s3://locks?queue=no", "`on` or `off`"),
        ("redis://locks", "known: s3"),
    ] {
        assert_refused(url, KEYS, &[advice]);
    }
}
