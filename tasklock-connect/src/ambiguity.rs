//! Detects addresses whose password may have ended up in another part, such as the path, where messages would reveal
//! it.

use percent_encoding::percent_decode_str;

use super::{
    parameters::Parameter,
    parts::{Host, Parts},
    schemes::Scheme,
};

const AT_SIGN: &str = "has an `@` after the host, so it is not shown: in a password or a name, write `/` as `%2F`, `?` as \
                       `%3F`, `#` as `%23` and `@` as `%40`";
const MISPLACED: &str = "has `password=` inside another part: write `scheme://user:password@host`, with `?` before the \
                         first parameter and `&` between parameters";
const EQUALS_SIGN: &str = "has an `=` in its path, so it is not shown: write `?` before the first parameter, and `=` in a \
                           name as `%3D`";
const SPACE: &str = "has a space in its path, so it is not shown: write `?` before the first parameter, and a space in a \
                     name as `%20`";
const DATABASE: &str = "has a database that is no number, so it is not shown: write `redis://:password@host/0`";
const ENCODED: &str =
    "has `%40` in its host: encode only user and password, not the `:` and the `@` around the password";
const NO_HOST: &str = "has an invalid host or port; write `user:password@host:port`, with a port up to 65535";

/// Parameters whose values often contain an `@`, besides the secrets.
const WITH_AT_SIGN: [&str; 4] = ["user", "sentinel_user", "application_name", "context"];
/// Name suffixes of parameters whose value is a path. A path may contain an `@`, as systemd's directories do.
const PATH_SUFFIXES: [&str; 4] = ["file", "cert", "key", "ca"];

/// The reason why no part of an address may be shown.
#[derive(Clone, Copy)]
pub(super) struct Ambiguity {
    pub(super) advice: &'static str,
    /// Whether the address is certainly a mistake. If `false`, connecting may still work.
    pub(super) is_certain: bool,
}

pub(super) fn find(parts: &Parts, parameters: &[Parameter]) -> Option<Ambiguity> {
    let scheme = Scheme::named(&parts.scheme);
    let ambiguity = |advice, is_certain| Some(Ambiguity { advice, is_certain: is_certain && scheme.is_some() });
    let is_path = scheme.is_some_and(|scheme| !scheme.has_host());
    let plain = || parameters.iter().filter(|parameter| !parameter.is_secret());
    let in_path = parts.path.split_once('@').filter(|(before, _)| !is_path || before.contains(':'));
    let in_fragment = parts.fragment.as_ref().is_some_and(|fragment| fragment.contains('@'));
    if in_path.is_some() || in_fragment || plain().any(has_stray_at_sign) {
        let goes_on = in_path.is_some_and(|(_, after)| after.contains(['/', ':']));
        return ambiguity(AT_SIGN, !is_path && (goes_on || port_is_password(parts)));
    }
    let in_value = plain().any(|parameter| names_password(&parameter.value));
    if in_value || names_password(&parts.path) || parts.hosts.iter().any(|host| names_password(host)) {
        return ambiguity(MISPLACED, in_value || !is_path);
    }
    if parts.hosts.iter().any(|host| Host::parse(host).is_none()) {
        return ambiguity(NO_HOST, !is_path);
    }
    // A host that begins with `%` is the percent-encoded directory or name of a Unix socket.
    if parts.hosts.iter().any(|host| host.contains("%40") && (!host.starts_with('%') || host.starts_with("%3"))) {
        return ambiguity(ENCODED, !is_path);
    }
    match parts.path.chars().find(|c| !is_path && "= ".contains(*c)) {
        Some('=') => ambiguity(EQUALS_SIGN, false),
        Some(_) => ambiguity(SPACE, false),
        None if has_invalid_database(scheme?, parts, parameters) => ambiguity(DATABASE, true),
        None => None,
    }
}

fn has_invalid_database(scheme: Scheme, parts: &Parts, parameters: &[Parameter]) -> bool {
    let in_path = parts.path.strip_prefix('/').filter(|path| scheme.has_host() && !path.is_empty());
    let in_query = parameters.iter().filter(|parameter| parameter.name == "db").map(|parameter| &*parameter.value);
    let mut databases = in_path.into_iter().chain(in_query);
    scheme.store.description().numbers_databases
        && databases.any(|database| percent_decode_str(database).decode_utf8_lossy().parse::<u32>().is_err())
}

pub(super) fn has_stray_at_sign(parameter: &Parameter) -> bool {
    let name = parameter.name.as_str();
    let is_expected =
        parameter.is_secret() || WITH_AT_SIGN.contains(&name) || PATH_SUFFIXES.iter().any(|end| name.ends_with(end));
    name.contains('@') || (parameter.value.contains('@') && !is_expected)
}

pub(super) fn names_password(text: &str) -> bool {
    let text = text.to_ascii_lowercase().replace(' ', "");
    ["password=", "pass=", "pwd="].iter().any(|word| text.contains(word))
}

/// Returns whether the apparent port is really the start of a password, like `12` in `amqp://app:12/secret@mq`. In
/// `amqp://mq:5672/team@prod`, the port is real, and the `@` is part of a name.
fn port_is_password(parts: &Parts) -> bool {
    let Some(first) = parts.hosts.first().filter(|_| parts.userinfo.is_none()) else { return false };
    match Host::parse(first) {
        Some(Host { port: Some(port), .. }) => port < 1024 && !matches!(port, 80 | 443),
        Some(_) => first.ends_with(':'),
        None => true,
    }
}
