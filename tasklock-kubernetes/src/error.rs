//! Converts errors for the backend: whether a retry may succeed, and whether the request may have taken effect.
//!
//! Several errors of `kube` quote a kubeconfig, a proxy's password or the output of a login program. None becomes a
//! `source`.

use std::{error::Error, iter, time::Duration};

use http::StatusCode;
use kube::{client::AuthError, config::KubeconfigError};
use serde_json::Value;
use tasklock_connect::tls_failure;
use tasklock_core::backend::BackendError;

/// What a request does, in the words of a Role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    Get,
    Create,
    Update,
    List,
    Watch,
    Delete,
}

impl Verb {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Verb::Get => "get",
            Verb::Create => "create",
            Verb::Update => "update",
            Verb::List => "list",
            Verb::Watch => "watch",
            Verb::Delete => "delete",
        }
    }

    /// The error of a request that has no certain answer.
    fn in_doubt(self, message: String) -> BackendError {
        match self {
            Verb::Get | Verb::List | Verb::Watch => BackendError::transient(message),
            Verb::Create | Verb::Update | Verb::Delete => BackendError::unknown(message),
        }
    }
}

/// The API server and the namespace, for messages.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) server: String,
    pub(crate) namespace: String,
}

impl Place {
    pub(crate) fn permission_hint(&self, verb: Verb) -> String {
        let verb = verb.name();
        let namespace = &self.namespace;
        format!(
            "give this user a Role with `{verb}` on `leases` of `coordination.k8s.io` in the namespace `{namespace}`"
        )
    }

    /// Converts a reply that the request did not expect.
    pub(crate) fn refused(&self, verb: Verb, status: StatusCode, body: &Value) -> BackendError {
        let Place { server, namespace } = self;
        // The server throttles with plain text. The page of a proxy would only fill the log.
        let plain =
            body.as_str().map(str::trim).filter(|text| (1..400).contains(&text.len()) && !text.starts_with('<'));
        let said = body["message"].as_str().or(plain).unwrap_or("no message").replace(char::is_control, " ");
        let text = format!("kubernetes at {server} answers `{}` with {status}: {said}", verb.name());
        match status.as_u16() {
            410 | 429 => BackendError::transient(text).throttled_if(status == StatusCode::TOO_MANY_REQUESTS),
            408 | 500.. => verb.in_doubt(text),
            // Quotas, admission policies and the deletion of a namespace have this status, too.
            403 if said.contains(" cannot ") => {
                // A PUT that creates needs `create`, too.
                let lacking = if said.contains(" cannot create ") { Verb::Create } else { verb };
                BackendError::fatal(format!(
                    "{text}; check that the namespace exists, and {}",
                    self.permission_hint(lacking)
                ))
            }
            404 if body["details"]["kind"] == "namespaces" => BackendError::fatal(format!(
                "kubernetes at {server} has no namespace `{namespace}`: run `kubectl create namespace {namespace}`"
            )),
            _ if status.is_success() => self.invalid(verb),
            _ if body["kind"] == "Status" => BackendError::fatal(text),
            _ => BackendError::fatal(format!("{text}; check that `server` in the kubeconfig is an API server")),
        }
    }

    pub(crate) fn throttled(&self, left: Duration) -> BackendError {
        let server = &self.server;
        BackendError::transient(format!(
            "kubernetes at {server} has too many requests, and asks clients to wait another {left:.0?}"
        ))
        .throttled_if(true)
    }

    pub(crate) fn unauthorized(&self) -> BackendError {
        let repair = "check the user of the kubeconfig, or the service account of the pod";
        BackendError::fatal(format!("kubernetes at {} rejected the credentials: {repair}", self.server))
    }

    /// Returns the error for a successful reply that lacks the expected content. A proxy may have truncated the reply.
    pub(crate) fn invalid(&self, verb: Verb) -> BackendError {
        let server = &self.server;
        let name = verb.name();
        verb.in_doubt(format!(
            "kubernetes at {server} answers `{name}` with an invalid reply: check that it is an API server"
        ))
    }

    /// Converts the error of a request without a reply.
    pub(crate) fn failed(&self, verb: Verb, error: &kube::Error) -> BackendError {
        let server = &self.server;
        let causes = || iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source());
        if let Some(error) = causes().find_map(|cause| cause.downcast_ref()) {
            return login(error);
        }
        if let Some(cause) = tls_failure(error) {
            let repair = "check `server` and `certificate-authority` in the kubeconfig";
            return BackendError::fatal(format!("kubernetes at {server}: TLS failed: {cause}; {repair}"));
        }
        let cause = causes().last().map(ToString::to_string).unwrap_or_default();
        if causes().filter_map(|cause| cause.downcast_ref()).any(hyper_util::client::legacy::Error::is_connect) {
            return BackendError::transient(format!("kubernetes at {server} cannot be reached: {cause}"));
        }
        verb.in_doubt(format!("kubernetes at {server} has not answered `{}`: {cause}", verb.name()))
    }
}

/// Returns whether an open connection has failed.
pub(crate) fn is_broken_connection(error: &kube::Error) -> bool {
    let causes = iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source());
    causes
        .filter_map(|cause| cause.downcast_ref::<hyper_util::client::legacy::Error>())
        .any(|error| !error.is_connect())
}

pub(crate) fn config_error(problem: impl AsRef<str>) -> BackendError {
    BackendError::fatal(format!("kubernetes: {}", problem.as_ref().replace(char::is_control, " ")))
}

/// Converts an error in a kubeconfig. `file` names the kubeconfig in the message.
pub(crate) fn kubeconfig(file: &str, error: &KubeconfigError) -> BackendError {
    config_error(match error {
        KubeconfigError::Parse(error) => {
            let line = error.location().map(|at| format!(" in line {}", at.line())).unwrap_or_default();
            format!("{file} is invalid{line}: check it with `kubectl config view`")
        }
        KubeconfigError::CurrentContextNotSet => {
            format!("{file} has no current context: add `context=` to the address")
        }
        KubeconfigError::LoadContext(name) => {
            format!("{file} has no context `{name}`: `kubectl config get-contexts` lists them")
        }
        error => format!("{file}: {error}"),
    })
}

/// Converts the error of making a client.
pub(crate) fn client(error: &kube::Error) -> BackendError {
    match error {
        kube::Error::Auth(error) => login(error),
        kube::Error::InferKubeconfig(error) => kubeconfig("the kubeconfig", error),
        kube::Error::RustlsTls(error) => {
            config_error(format!("check the certificates of the kubeconfig or the pod: {error}"))
        }
        _ => config_error("the kubeconfig has invalid settings: check it with `kubectl auth whoami`"),
    }
}

fn login(error: &AuthError) -> BackendError {
    let repair = "check the kubeconfig's user with `kubectl auth whoami`";
    match error {
        // The program often needs the network.
        AuthError::AuthExecRun { cmd, out } => BackendError::transient(format!(
            "kubernetes: the exec credential plugin {cmd:?} failed ({}): {repair}",
            out.status
        )),
        AuthError::AuthExecStart(error) => {
            config_error(format!("the exec credential plugin cannot be started ({error}): {repair}"))
        }
        _ => config_error(format!("the user has no valid credentials: {repair}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tasklock_core::backend::Applied;

    use super::*;

    #[test]
    fn a_write_is_in_doubt_unless_the_server_has_refused_it() {
        let place = Place { server: "api:443".to_owned(), namespace: "shop".to_owned() };
        for (status, is_retryable, applied) in [
            (200, true, Applied::Unknown),
            (403, false, Applied::No),
            (422, false, Applied::No),
            (429, true, Applied::No),
            (500, true, Applied::Unknown),
            (503, true, Applied::Unknown),
            (504, true, Applied::Unknown),
        ] {
            let error =
                place.refused(Verb::Update, StatusCode::from_u16(status).unwrap(), &json!({ "kind": "Status" }));
            assert_eq!((error.is_retryable(), error.applied()), (is_retryable, applied), "{error}");
        }
    }
}
