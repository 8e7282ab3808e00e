//! The Deployment of the manual.

use rustix::process::Signal;
use tasklock_tests::{
    Shell,
    processes::signal,
    servers::{Server as _, kubernetes::Kubernetes},
    soon, status,
};

/// No kubelet runs here, so the test starts the container's command, with the rights of its service account.
#[tokio::test]
async fn the_deployment_is_accepted_and_its_job_drains() {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let shell = Shell::new(server.url_for(&namespace, &server.apply_manifest(&namespace, str::to_owned).await));
    let manifest = include_str!("../../../../docs/deploy/deployment.yaml");
    let path = format!("/apis/apps/v1/namespaces/{namespace}/deployments?fieldValidation=Strict");
    let pod = &server.create(&path, manifest).await["spec"]["template"]["spec"];
    let arguments: Vec<_> =
        pod["containers"][0]["args"].as_array().unwrap().iter().map(|it| it.as_str().unwrap()).collect();
    let [task, options @ .., "--drain", drain, "--", _job] = &arguments[..] else { panic!("{arguments:?}") };
    let minutes: u64 = drain.strip_suffix("min").unwrap().parse().unwrap();
    assert!(pod["terminationGracePeriodSeconds"].as_u64().unwrap() > minutes * 60 + 30);

    let job = "echo in > in; while ! test -e go; do sleep 0.05; done";
    let mut schedule = shell.command(task);
    schedule.args(options).args(["--drain", drain, "-c", job]);
    let mut schedule = schedule.stderr(std::fs::File::create(shell.folder.file("said")).unwrap()).spawn().unwrap();
    shell.written("in").await;
    signal(schedule.id().unwrap(), Signal::TERM);
    shell.written("said").await;
    std::fs::write(shell.folder.file("go"), "").unwrap();
    assert_eq!(soon("the pod ends", schedule.wait()).await.unwrap().code(), Some(143));
    let checked = shell.show("jobs --check").await;
    assert!(status(&checked) == 0 && checked.stdout.starts_with(b"OK: 0 of 1 jobs"), "{checked:?}");
}
