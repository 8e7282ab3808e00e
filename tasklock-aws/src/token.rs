//! Checks the tokens that the AWS SDK reads itself. The SDK offers no way to pass it a token.

use std::{env, path::PathBuf};

use tasklock_connect::{PASSWORD_LIMIT, named, read_file, token_in};

use crate::header::{Charset, check_header};

const CONTAINER_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";

/// Where the SDK finds a token.
#[derive(Clone, Debug)]
pub enum TokenSource {
    /// The token that STS exchanges for the credentials of a role.
    WebIdentity(PathBuf),
    /// The token for the endpoint of a container's role.
    Container(PathBuf),
    /// The variable that has the container's token if no file is named.
    ContainerVariable,
}

impl TokenSource {
    /// Returns the source of the token that the SDK reads for the roles of the environment. Fails for a web identity without
    /// a role, because the SDK would continue with the role of the container or instance.
    pub fn of_environment() -> Result<Option<Self>, String> {
        let role = env::var_os("AWS_ROLE_ARN");
        let lacks_role = role.as_ref().is_none_or(|role| role.is_empty());
        match env::var_os("AWS_WEB_IDENTITY_TOKEN_FILE") {
            Some(file) if lacks_role && !file.is_empty() => {
                Err("AWS_WEB_IDENTITY_TOKEN_FILE is set without AWS_ROLE_ARN: set both, or neither".to_owned())
            }
            Some(file) if role.is_some() => Ok(Some(TokenSource::WebIdentity(file.into()))),
            _ => Ok(TokenSource::of_container()),
        }
    }

    /// Returns the source of the container's token, if one is set. The SDK reads this token even outside a container.
    pub(crate) fn of_container() -> Option<Self> {
        let file =
            env::var_os("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(|file| TokenSource::Container(file.into()));
        file.or_else(|| env::var_os(CONTAINER_TOKEN).map(|_| TokenSource::ContainerVariable))
    }

    /// Fails if the SDK cannot use the token. The SDK's own error would name no file, and would quote a container's
    /// token.
    pub fn check(&self) -> Result<(), String> {
        let (TokenSource::WebIdentity(path) | TokenSource::Container(path)) = self else {
            let token = env::var(CONTAINER_TOKEN).unwrap_or_default();
            return check_header("the token", CONTAINER_TOKEN, &token, Charset::Unicode);
        };
        // A pipe can be read only once.
        if path.exists() && !path.is_file() && !path.is_dir() {
            return Ok(());
        }
        let content = read_file(path, PASSWORD_LIMIT)?;
        let token = token_in(&content, path)?;
        // The token of a container becomes a header, which can have no line break.
        let breaks_header =
            matches!(self, TokenSource::Container(_)) && content.iter().any(|byte| b"\r\n".contains(byte));
        let cause = if content.trim_ascii() != token.as_bytes() {
            "has a byte order mark, or is not in UTF-8"
        } else if breaks_header {
            "has a line break"
        } else {
            return Ok(());
        };
        Err(format!(
            "the token file {} {cause}: the AWS SDK needs only the token, as `printf %s` writes it",
            named(path)
        ))
    }
}

/// Replaces a message that quotes the container's token. Some SDKs reject a token outside ASCII with such a message,
/// and others send it.
#[cfg(feature = "sdk")]
pub(crate) fn without_container_token(message: String) -> String {
    let token = env::var(CONTAINER_TOKEN).unwrap_or_default();
    match check_header("the token", CONTAINER_TOKEN, &token, Charset::Ascii) {
        Err(problem) if message.contains(&token) => problem,
        _ => message,
    }
}
