//! Runs the login program of a kubeconfig. `kube` would run it three times, without a time limit, and with the input of
//! this process.

use std::{
    io::{self, IsTerminal as _},
    pin::pin,
    process::{Output, Stdio},
    time::Duration,
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use jiff::{SignedDuration, Timestamp};
use kube::config::{AuthInfo, ExecConfig, ExecInteractiveMode};
use serde_json::{Value, json};
use tasklock_connect::patience;
use tasklock_core::{
    __private::warn,
    backend::{BackendError, StepResult},
};
use tokio::{process::Command, time::timeout};

use crate::error::config_error;

/// After this time, a warning names the program.
const WARN_AFTER: Duration = Duration::from_secs(3);
/// The minimum and maximum time limit for the plugin if there is no terminal. The maximum applies unless the caller's
/// `patience` is shorter.
const TIMEOUT_RANGE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(25));
/// Credentials are renewed this long before their expiry, or else after half of their time.
const REFRESH_MARGIN: SignedDuration = SignedDuration::from_secs(60);
const HINT: &str = "check the kubeconfig's user with `kubectl auth whoami`";

/// Replaces the user's login program by the credentials that it prints, and returns when to renew them. Only an
/// `is_urgent` login may prompt, because the terminal may be in other use.
pub(super) async fn log_in(user: &mut AuthInfo, is_urgent: bool) -> StepResult<Option<Timestamp>> {
    let has_password = user.username.is_some() && user.password.is_some();
    let has_token = user.token.is_some() || user.token_file.is_some();
    let has_certificate = (user.client_certificate.is_some() || user.client_certificate_data.is_some())
        && (user.client_key.is_some() || user.client_key_data.is_some());
    let has_other = user.auth_provider.is_some() || has_password || has_token || has_certificate;
    let Some(program) = user.exec.take().filter(|_| !has_other) else { return Ok(None) };
    let name = program.command.as_deref().ok_or_else(|| config_error(format!("`exec` has no `command`: {HINT}")))?;
    let output = run(name, &program, is_urgent).await?;
    if !output.status.success() {
        // The program often needs the network.
        let status = output.status;
        return Err(BackendError::transient(format!(
            "kubernetes: the exec credential plugin {name:?} failed ({status}): {HINT}"
        )));
    }
    let invalid =
        || config_error(format!("the exec credential plugin {name:?} did not print valid credentials: {HINT}"));
    // `kubectl` also accepts YAML. The parser's message would quote the token.
    let status = &serde_saphyr::from_slice::<Value>(&output.stdout).map_err(|_| invalid())?["status"];
    let field = |name: &str| status[name].as_str().map(str::trim).filter(|text| !text.is_empty());
    let token = field("token");
    let identity = field("clientCertificateData").zip(field("clientKeyData"));
    if token.map_or(identity.is_none(), |token| token.contains(char::is_control)) {
        return Err(invalid());
    }
    user.token = token.map(Into::into);
    if let Some((certificate, key)) = identity {
        user.client_certificate_data = Some(BASE64_STANDARD.encode(format!("{certificate}\n")));
        user.client_key_data = Some(BASE64_STANDARD.encode(format!("{key}\n")).into());
    }
    let expires = field("expirationTimestamp").map(str::parse::<Timestamp>).transpose().map_err(|_| invalid())?;
    Ok(expires
        .and_then(|expires| expires.checked_sub(REFRESH_MARGIN.min(expires.duration_since(Timestamp::now()) / 2)).ok()))
}

async fn run(name: &str, program: &ExecConfig, is_urgent: bool) -> StepResult<Output> {
    let has_person = is_urgent && (io::stdin().is_terminal() || io::stderr().is_terminal());
    let may_prompt =
        is_urgent && io::stdin().is_terminal() && program.interactive_mode != Some(ExecInteractiveMode::Never);
    let mut command = command(name, program, may_prompt);
    // Only the terminal's process group may use the terminal.
    #[cfg(unix)]
    if !has_person {
        command.process_group(0);
    }
    let failed = |error: io::Error| {
        let hint = program.install_hint.as_deref().unwrap_or(HINT);
        config_error(format!("the exec credential plugin {name:?} cannot be started ({error}): {hint}"))
    };
    let child = command.spawn().map_err(failed)?;
    let mut group = ProcessGroupGuard(child.id().filter(|_| !has_person));
    let mut output = pin!(child.wait_with_output());
    let limit = patience().unwrap_or(TIMEOUT_RANGE.1).clamp(TIMEOUT_RANGE.0, TIMEOUT_RANGE.1);
    let mut ended = timeout(WARN_AFTER, &mut output).await;
    if ended.is_err() {
        warn(format_args!("kubernetes: waiting for the exec credential plugin {name:?} of the kubeconfig"));
        ended = timeout(if has_person { Duration::MAX } else { limit - WARN_AFTER }, output).await;
    }
    let late = |_| format!("kubernetes: the exec credential plugin {name:?} did not finish within {limit:.0?}: {HINT}");
    let output = ended.map_err(late).map_err(BackendError::transient)?;
    // The program may have started an agent that must stay.
    group.0 = None;
    output.map_err(failed)
}

fn command(name: &str, program: &ExecConfig, may_prompt: bool) -> Command {
    let mut spec = json!({ "interactive": may_prompt });
    if program.provide_cluster_info {
        spec["cluster"] = json!(program.cluster);
    }
    let request = json!({ "apiVersion": program.api_version, "kind": "ExecCredential", "spec": spec });
    let variables = program.env.iter().flatten().filter_map(|pair| pair.get("name").zip(pair.get("value")));
    let mut command = Command::new(name);
    command.args(program.args.iter().flatten()).envs(variables).env("KUBERNETES_EXEC_INFO", request.to_string());
    command.stdin(if may_prompt { Stdio::inherit() } else { Stdio::null() }).stdout(Stdio::piped()).kill_on_drop(true);
    command
}

/// Kills the plugin's process group on drop. Otherwise the descendants of a plugin that hangs would keep the output of
/// this process open.
struct ProcessGroupGuard(Option<u32>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        #[cfg(unix)]
        if let Some(leader) = self.0.and_then(|id| rustix::process::Pid::from_raw(id.try_into().ok()?)) {
            _ = rustix::process::kill_process_group(leader, rustix::process::Signal::KILL);
        }
    }
}
