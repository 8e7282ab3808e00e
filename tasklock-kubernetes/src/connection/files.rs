//! Reads a kubeconfig and the files that it names. `kube` would reject a BOM, UTF-16, or another encoding in a comment.

use std::path::{MAIN_SEPARATOR, Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kube::{
    Config,
    config::{AuthInfo, Cluster, Kubeconfig, KubeconfigError},
};
use secrecy::ExposeSecret as _;
use tasklock_connect::{
    CERTIFICATE_LIMIT, PASSWORD_LIMIT, as_text, certificates_as_pem, certificates_in, decoded, key_as_pem, read_file,
    read_text, token_in,
};
use tasklock_core::backend::StepResult;

use crate::error::{self, config_error};

/// Returns the name of a kubeconfig for messages.
pub(super) fn name(file: &Path) -> String {
    format!("the kubeconfig `{}`", file.display())
}

pub(super) fn kubeconfig(file: &Path) -> StepResult<Kubeconfig> {
    let text = read_text(file, CERTIFICATE_LIMIT).map_err(config_error)?;
    let mut kubeconfig = Kubeconfig::from_yaml(&text).map_err(|error| error::kubeconfig(&name(file), &error))?;
    // If the kubeconfig comes from a pipe, its paths stay relative to the working directory.
    if let Some(folder) = file.parent().filter(|_| file.is_file()) {
        resolve_paths(&mut kubeconfig, folder);
    }
    Ok(kubeconfig)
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
    let file = current_cluster(&mut kubeconfig).map(embed_authorities).transpose()?.flatten();
    let broken =
        |file| config_error(format!("`{file}` has no valid certificate in PEM format: check `certificate-authority`"));
    let config = Config::try_from(kubeconfig).map_err(|error| match (&error, &file) {
        (KubeconfigError::ParseCertificates(_), Some(file)) => broken(file),
        _ => error::kubeconfig("the kubeconfig", &error),
    })?;
    let needs_authority = config.cluster_url.scheme_str() == Some("https") && !config.accept_invalid_certs;
    let has_none = config.root_cert.as_ref().is_some_and(Vec::is_empty);
    match &file {
        Some(file) if needs_authority && has_none => Err(broken(file)),
        _ => Ok(config),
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

/// Reads the user's certificate and key. Each new client needs this, because the files may have been renewed.
pub(super) fn embed_identity(user: &mut AuthInfo) -> StepResult<()> {
    if let (None, Some(file)) = (&user.client_certificate_data, &user.client_certificate) {
        let pem = certificates_as_pem(file.as_ref()).map_err(config_error)?;
        user.client_certificate_data = Some(BASE64_STANDARD.encode(pem));
    }
    // A path that does not exist may be the key itself, so no message may show it.
    let file = user.client_key.as_ref().map(Path::new).filter(|file| file.exists());
    if let (None, Some(file)) = (&user.client_key_data, file) {
        user.client_key_data = Some(BASE64_STANDARD.encode(key_as_pem(file).map_err(config_error)?).into());
    }
    Ok(())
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
