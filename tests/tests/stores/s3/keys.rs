//! Keys from a profile and from the service of a container. No test reads `~/.aws` of this machine.

use std::fs;

use tasklock_tests::{
    Scene,
    servers::{
        Remote as _, Server as _,
        s3::{KEY, Message, Minio, SECRET},
    },
    soon, status, text,
};

/// Runs a command without keys in its address or environment. Returns its errors if it fails.
async fn run(scene: &Scene<'_>, variables: &[(&str, &str)]) -> Result<(), String> {
    let mut command = scene.command("run job --try -- true");
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_")) {
        command.env_remove(name);
    }
    command.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY").env("HOME", scene.folder.path());
    command.env("AWS_EC2_METADATA_DISABLED", "true").envs(variables.iter().copied());
    let output = soon("the command ends", command.output()).await.unwrap();
    if status(&output) == 0 { Ok(()) } else { Err(text(&output.stderr)) }
}

fn address(server: &Minio, parameters: &str) -> String {
    format!("s3://locks/team?endpoint=http://127.0.0.1:{}{parameters}", server.port())
}

#[tokio::test]
async fn a_named_profile_gives_the_keys() {
    let server = Minio::shared().await;
    let scene = Scene::on(server).at(address(server, ""));
    fs::create_dir(scene.folder.file(".aws")).unwrap();
    let keys = |name, secret| format!("[{name}]\naws_access_key_id = {KEY}\naws_secret_access_key = {secret}\n");
    fs::write(
        scene.folder.file(".aws/credentials"),
        keys("default", SECRET) + &keys("work", SECRET) + &keys("old", "hunter2"),
    )
    .unwrap();
    let printed = format!(r#"{{"Version":1,"AccessKeyId":"{KEY}","SecretAccessKey":"{SECRET}"}}"#);
    // The program takes longer than the first reply of the server may.
    let program = format!("[profile program]\ncredential_process = echo >>calls; sleep 16; echo '{printed}'\n");
    fs::write(scene.folder.file(".aws/config"), program).unwrap();

    for profile in ["work", "program"] {
        run(&scene, &[("AWS_PROFILE", profile)]).await.unwrap();
    }
    assert_eq!(scene.read("calls"), "\n");
    for (variables, problem) in [
        (&[][..], "name a profile in AWS_PROFILE"),
        (&[("AWS_PROFILE", "missing")], "`missing`"),
        (&[("AWS_PROFILE", "old")], "rejected the credentials from the profile"),
        (
            &[("AWS_PROFILE", "work"), ("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", "hunter2")],
            "from AWS_ACCESS_KEY_ID",
        ),
    ] {
        let message = run(&scene, variables).await.unwrap_err();
        assert!(message.contains(problem) && !message.contains("hunter2"), "{message}");
    }
    run(&scene.at(address(server, "&profile=work")), &[("AWS_PROFILE", "old")]).await.unwrap();
}

#[tokio::test]
async fn the_token_of_a_container_may_be_in_a_variable() {
    let server = Minio::shared().await;
    let issue = |request: Message| async move {
        let mut reply = Message::refusal(401, "");
        if request.headers.get("authorization").is_some_and(|token| token == "open sesame") {
            reply.line = "HTTP/1.1 200 OK".to_owned();
            reply.body = format!(
                r#"{{"AccessKeyId":"{KEY}","SecretAccessKey":"{SECRET}","Expiration":"2999-01-01T00:00:00Z"}}"#
            );
        }
        Some(reply)
    };
    let (issuer, scene) = (server.gateway(issue).await, Scene::on(server).at(address(server, "")));
    let url = format!("http://127.0.0.1:{}/keys", issuer.port());
    let with =
        |token| [("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str()), ("AWS_CONTAINER_AUTHORIZATION_TOKEN", token)];
    run(&scene, &with("open sesame")).await.unwrap();
    let message = run(&scene, &with("hunter2")).await.unwrap_err();
    assert!(message.contains("the container's role (status 401") && !message.contains("hunter2"), "{message}");
}
