//! Reads a kubeconfig and the files that it names. `kube` would reject a BOM, UTF-16, or another encoding in a comment.

use std::path::{MAIN_SEPARATOR, Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kube::{
    Config,
    config::{AuthInfo, Cluster, Kubeconfig, KubeconfigError},
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use secrecy::ExposeSecret as _;
use serde_json::Value;
use tasklock_connect::{
    CERTIFICATE_LIMIT, PASSWORD_LIMIT, as_text, certificates_as_pem, certificates_in, decoded, key_as_pem, read_file,
    read_text, token_in,
};
use tasklock_core::{__private::warn, backend::StepResult};

use crate::error::{self, config_error};

/// The mark in `Cluster::other` for a CA that is `null`, which `kube` does not tell from a missing one.
const HAS_NULL_CA: &str = "tasklock/has-null-ca";

/// Returns the name of a kubeconfig for messages.
pub(super) fn name(file: &Path) -> String {
    format!("the kubeconfig `{}`", file.display())
}

pub(super) fn kubeconfig(file: &Path) -> StepResult<Kubeconfig> {
    let text = without_empty_mode(read_text(file, CERTIFICATE_LIMIT).map_err(config_error)?);
    let mut kubeconfig = Kubeconfig::from_yaml(&text).map_err(|error| error::kubeconfig(&name(file), &error))?;
    drop_empty_values(&mut kubeconfig);
    mark_null_authorities(&mut kubeconfig, &text);
    // If the kubeconfig comes from a pipe, its paths stay relative to the working directory.
    if let Some(folder) = file.parent().filter(|_| file.is_file()) {
        resolve_paths(&mut kubeconfig, folder);
    }
    Ok(kubeconfig)
}

/// Replaces an empty `interactiveMode` by `null`, because the parser of `kube` would reject the whole file.
fn without_empty_mode(text: String) -> String {
    let spellings = [(": ", "\"\""), (": ", "''"), ("\": ", "\"\""), ("\":", "\"\"")];
    spellings.iter().fold(text, |text, (colon, empty)| {
        text.replace(&format!("interactiveMode{colon}{empty}"), &format!("interactiveMode{colon}null"))
    })
}

/// Treats an empty string as a missing value, as `kubectl` does. For `kube`, `token: ""` would replace the real login.
fn drop_empty_values(kubeconfig: &mut Kubeconfig) {
    let mut texts = vec![&mut kubeconfig.current_context, &mut kubeconfig.kind, &mut kubeconfig.api_version];
    for cluster in kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        let has_empty_path = drop_if_empty(&mut cluster.certificate_authority);
        let has_empty_data = drop_if_empty(&mut cluster.certificate_authority_data);
        // If the only CA is empty, a template has lost it. Keep it, because a missing one would trust the system's CAs.
        if (has_empty_path || has_empty_data) && cluster.certificate_authority.is_none() {
            cluster.certificate_authority_data.get_or_insert_default();
        }
        texts.extend([&mut cluster.server, &mut cluster.proxy_url, &mut cluster.tls_server_name]);
    }
    for user in kubeconfig.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        // An empty password is valid, and no password counts without a `username`.
        texts.extend([&mut user.username, &mut user.token_file, &mut user.impersonate, &mut user.impersonate_uid]);
        texts.extend([&mut user.client_certificate, &mut user.client_certificate_data, &mut user.client_key]);
        texts.extend(user.exec.iter_mut().flat_map(|exec| [&mut exec.command, &mut exec.install_hint]));
        for secret in [&mut user.token, &mut user.client_key_data] {
            secret.take_if(|secret| secret.expose_secret().trim().is_empty());
        }
    }
    for text in texts {
        drop_if_empty(text);
    }
}

/// Returns whether there was an empty value.
fn drop_if_empty(text: &mut Option<String>) -> bool {
    text.take_if(|text| text.trim().is_empty()).is_some()
}

/// Marks the clusters that have `certificate-authority:` without a value, as a template leaves it for an unset variable.
fn mark_null_authorities(kubeconfig: &mut Kubeconfig, text: &str) {
    let written = serde_saphyr::from_str::<Value>(text).unwrap_or_default();
    for (named, written) in kubeconfig.clusters.iter_mut().zip(written["clusters"].as_array().into_iter().flatten()) {
        let is_null = |name| written["cluster"].get(name).is_some_and(Value::is_null);
        let has_null = is_null("certificate-authority") || is_null("certificate-authority-data");
        if let Some(cluster) = named.cluster.as_mut().filter(|_| has_null) {
            cluster.other.insert(HAS_NULL_CA.to_owned(), Value::Null);
        }
    }
}

/// Lets relative paths start at the folder of the kubeconfig, as `kubectl` does.
fn resolve_paths(kubeconfig: &mut Kubeconfig, folder: &Path) {
    let clusters = kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut());
    let mut paths: Vec<_> = clusters.filter_map(|cluster| cluster.certificate_authority.as_mut()).collect();
    for user in kubeconfig.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        paths.extend([&mut user.client_certificate, &mut user.client_key, &mut user.token_file].into_iter().flatten());
        // A program without a folder is searched in PATH.
        let program = user.exec.as_mut().and_then(|exec| exec.command.as_mut());
        paths.extend(program.filter(|program| program.contains(MAIN_SEPARATOR)));
    }
    for path in paths {
        if let Some(resolved) = folder.join(&*path).to_str() {
            resolved.clone_into(path);
        }
    }
}

/// Returns the settings of the current context, with the CAs of its cluster.
pub(super) fn current_context_config(mut kubeconfig: Kubeconfig) -> StepResult<Config> {
    join_wrapped_lines(&mut kubeconfig);
    let has_null = current_cluster(&mut kubeconfig).is_some_and(|cluster| cluster.other.remove(HAS_NULL_CA).is_some());
    let file = current_cluster(&mut kubeconfig).map(embed_authorities).transpose()?.flatten();
    let broken =
        |file| config_error(format!("`{file}` has no valid certificate in PEM format: check `certificate-authority`"));
    let config = Config::try_from(kubeconfig).map_err(|error| match (&error, &file) {
        (KubeconfigError::ParseCertificates(_), Some(file)) => broken(file),
        _ => error::kubeconfig("the kubeconfig", &error),
    })?;
    let needs_authority = config.cluster_url.scheme_str() == Some("https") && !config.accept_invalid_certs;
    // This is no error, because programs that generate kubeconfigs also write `null` for a server with a public CA.
    if needs_authority && has_null && config.root_cert.is_none() {
        warn(
            "kubernetes: the kubeconfig's CA has no value, so the system's CAs are trusted: add it, or remove its field",
        );
    }
    let has_none = config.root_cert.as_ref().is_some_and(Vec::is_empty);
    match &file {
        _ if !(needs_authority && has_none) => Ok(config),
        Some(file) => Err(broken(file)),
        None => Err(config_error(
            "`certificate-authority` or `certificate-authority-data` of the kubeconfig has no certificate: add the \
             cluster's CA, or remove that field to trust the system's CAs",
        )),
    }
}

/// Removes whitespace from the base64 fields. The `base64` program wraps its lines, which `kubectl` accepts, but `kube`
/// does not.
fn join_wrapped_lines(kubeconfig: &mut Kubeconfig) {
    let joined = |data: &str| data.split_ascii_whitespace().collect::<String>();
    for cluster in kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        cluster.certificate_authority_data = cluster.certificate_authority_data.as_deref().map(joined);
    }
    for user in kubeconfig.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        user.client_certificate_data = user.client_certificate_data.as_deref().map(joined);
        user.client_key_data = user.client_key_data.as_ref().map(|key| joined(key.expose_secret()).into());
    }
}

fn current_cluster(kubeconfig: &mut Kubeconfig) -> Option<&mut Cluster> {
    let current = kubeconfig.current_context.as_ref()?;
    let context = kubeconfig.contexts.iter().find(|named| named.name == *current)?.context.as_ref()?;
    kubeconfig.clusters.iter_mut().find(|named| named.name == context.cluster)?.cluster.as_mut()
}

/// Reads the cluster's CA file into `certificate_authority_data`, unless that is already set. Returns the path of the
/// file if it was read.
fn embed_authorities(cluster: &mut Cluster) -> StepResult<Option<String>> {
    let (None, Some(file)) = (&cluster.certificate_authority_data, &cluster.certificate_authority) else {
        return Ok(None);
    };
    let content = read_file(file.as_ref(), CERTIFICATE_LIMIT).map_err(config_error)?;
    cluster.certificate_authority_data = Some(BASE64_STANDARD.encode(as_text(&content)));
    Ok(Some(file.clone()))
}

/// Removes the user's certificate and key, and returns their content. Each new client needs this, because the files may
/// have been renewed. As for `kubectl`, a key without a certificate means nothing.
pub(super) fn take_identity(
    user: &mut AuthInfo,
) -> StepResult<Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>> {
    let invalid = || config_error("`client-certificate` or `client-key` of the kubeconfig is not in PEM format");
    let decode = |data: &str| BASE64_STANDARD.decode(data).map_err(|_| invalid());
    let key = (user.client_key_data.take(), user.client_key.take());
    let certificate = match (user.client_certificate_data.take(), user.client_certificate.take()) {
        (Some(data), _) => decode(&data)?,
        (None, Some(file)) => certificates_as_pem(file.as_ref()).map_err(config_error)?.into_bytes(),
        (None, None) => return Ok(None),
    };
    let key = match key {
        (Some(data), _) => decode(data.expose_secret())?,
        // A path that does not exist may be the key itself, so no message may show it.
        (None, Some(file)) if Path::new(&file).exists() => {
            key_as_pem(file.as_ref()).map_err(config_error)?.into_bytes()
        }
        (None, _) => return Err(config_error("the client key of the kubeconfig cannot be read: check `client-key`")),
    };
    let chain = CertificateDer::pem_slice_iter(&certificate).collect::<Result<Vec<_>, _>>().ok();
    let identity = chain.filter(|chain| !chain.is_empty()).zip(PrivateKeyDer::from_pem_slice(&key).ok());
    identity.map(Some).ok_or_else(invalid)
}

/// Trusts only the CAs in the file of a pod.
pub(super) fn trust(config: &mut Config, file: PathBuf) -> StepResult<()> {
    let authorities = certificates_in(&file).map_err(config_error)?;
    config.root_cert = Some(authorities.iter().map(|authority| authority.to_vec()).collect());
    // `kube` reads this file again each minute, which lets the CA rotate. It cannot read a BOM or UTF-16.
    let content = read_file(&file, CERTIFICATE_LIMIT).map_err(config_error)?;
    if decoded(&content) == content {
        (config.root_cert, config.root_cert_file) = (Some(Vec::new()), Some(file));
    }
    Ok(())
}

/// Validates the user's token, and trims whitespace around it. `kubectl` ignores a line break after a token, but `kube`
/// fails or panics.
pub(super) fn check_token(user: &mut AuthInfo) -> StepResult<()> {
    if let Some(token) = &user.token {
        let token = token.expose_secret().trim();
        if token.contains(char::is_control) {
            return Err(config_error("the token has a line break or another control character: write it on one line"));
        }
        user.token = Some(token.into());
    } else if let Some(file) = user.token_file.as_ref().map(Path::new) {
        let content = read_file(file, PASSWORD_LIMIT).map_err(config_error)?;
        let token = token_in(&content, file).map_err(config_error)?;
        // `kube` rereads the file each minute, but only works if it holds exactly the token. Otherwise pass the token
        // itself; the file is then reread when the server rejects the token.
        if token.as_bytes() != content {
            user.token = Some(token.into());
        }
    }
    Ok(())
}
