//! What the address in the parameter `direct` inherits.

use crate::config::{
    encryption::sslmode,
    hosts::{Endpoint, endpoints},
    settings::PostgresConfig,
    values::Values,
};

/// The values of `sslmode`, from the weakest.
const MODES: [&str; 6] = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
/// The parameters that say which servers are trusted.
const TRUST: [&str; 3] = ["sslrootcert", "sslcrl", "sslcrldir"];

impl PostgresConfig {
    /// Returns the config of the `direct` address, if any. It inherits a password from a file or provider, unless it
    /// has its own password or another user. It also inherits TLS settings, unless it has its own `sslmode`, but none
    /// that would weaken it.
    pub(crate) fn direct(&self) -> Option<PostgresConfig> {
        let mut direct = self.direct.as_deref()?.clone();
        let user = self.given.get("user");
        let own_user = direct.given.get("user");
        if self.rotates && !direct.login.has_password() && user.zip(own_user).is_none_or(|(one, other)| one == other) {
            direct.given.extend(own_user.or(user).map(|user| ("user", user.clone())));
            direct.login = self.login.clone();
        }
        // Connecting reports an address whose values are invalid.
        let inherited = self.protections_for(&direct).unwrap_or_default();
        direct.given.extend(inherited);
        direct.system_roots = direct.system_roots.or(self.system_roots);
        Some(direct)
    }

    fn protections_for(&self, direct: &PostgresConfig) -> Result<Vec<(&'static str, String)>, String> {
        let ours = Values::of(self)?;
        let theirs = Values::of(direct)?;
        // A Unix socket never has TLS.
        if endpoints(&theirs)?.iter().all(Endpoint::is_socket) || theirs.written("sslmode") == Some("disable") {
            return Ok(Vec::new());
        }
        let mut inherited = Vec::new();
        if ours.written("channel_binding") == Some("require") && theirs.written("channel_binding").is_none() {
            inherited.push(("channel_binding", "require".to_owned()));
        }
        let strength = |mode| MODES.iter().position(|known| *known == mode);
        let mode = sslmode(&ours)?;
        let has_own_mode = ["sslmode", "ssl", "requiressl"].iter().any(|name| theirs.written(name).is_some());
        if !has_own_mode && strength(mode) >= strength(sslmode(&theirs)?) {
            inherited.push(("sslmode", mode.to_owned()));
            if theirs.written("sslrootcert").is_none() {
                inherited.extend(TRUST.into_iter().filter_map(|name| Some((name, ours.written(name)?.to_owned()))));
            }
        }
        Ok(inherited)
    }
}
