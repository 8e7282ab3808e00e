//! The parameters of an address, and which of them a message may name.

use percent_encoding::percent_decode_str;

use super::schemes::Store;

/// Parameters that are a secret, or may contain one.
const SECRET: [&str; 7] = ["password", "pass", "sentinel_pass", "sslpassword", "direct", "endpoint", "options"];
/// Parameters of PostgreSQL in which `+` is a space, unlike in psql. They select the store, or never contain a plus sign.
const WITH_SPACES: [&str; 8] = ["host", "dbname", "options", "prefix", "ttl", "wait", "shutdown_timeout", "timeout"];
const TLS_SWITCHES: [&str; 4] = ["tls", "ssl", "use_tls", "use_ssl"];

#[derive(Clone)]
pub(super) struct Parameter {
    pub(super) name: String,
    pub(super) value: String,
    /// Whether the name may be a part of a password, like `b` in `password=a&b`.
    is_suspect: bool,
}

impl Parameter {
    pub(super) fn is_secret(&self) -> bool {
        SECRET.contains(&self.name.as_str())
    }

    /// Returns the name for a message.
    pub(super) fn named(&self) -> String {
        if self.is_suspect { "…".to_owned() } else { self.name.clone() }
    }

    /// Returns why a backend with these parameters rejects this one.
    pub(super) fn unknown(&self, known: &[&str], store: Option<Store>) -> String {
        let (name, all) = (self.name.as_str(), known.join(", "));
        let advice = match store {
            _ if !TLS_SWITCHES.contains(&name) => nearest(name, known.iter().copied()),
            Some(Store::Postgres) => ", for TLS write `sslmode=require` or `sslmode=verify-full`".to_owned(),
            Some(Store::RabbitMq) => ", for TLS write `amqps://`".to_owned(),
            Some(Store::MySql) => ", for TLS write `ssl-mode=REQUIRED` or `ssl-mode=VERIFY_IDENTITY`".to_owned(),
            Some(Store::Etcd) => ", for TLS write `etcds://`".to_owned(),
            Some(Store::S3) => ", for TLS write `endpoint=https://…`".to_owned(),
            Some(Store::Kubernetes) => ", the kubeconfig has the settings of TLS".to_owned(),
            _ => ", for TLS write `rediss://`".to_owned(),
        };
        if self.is_suspect && advice.is_empty() {
            return format!(
                "unknown parameter, which may be a part of a password: write `&` there as `%26`; known: {all}"
            );
        }
        format!("unknown parameter `{name}`{advice}; known: {all}")
    }
}

/// Reads `a=1&b=2`.
pub(super) fn of_query(query: &str, store: Option<Store>) -> Vec<Parameter> {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    of_pairs(query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = decode(name);
        let keeps_plus = match store {
            Some(Store::Postgres) => !WITH_SPACES.contains(&name.as_str()),
            Some(_) => name.ends_with("password") || name.ends_with("password_file"),
            None => false,
        };
        (name, if keeps_plus { decode(value) } else { decode(&value.replace('+', " ")) })
    }))
}

pub(super) fn of_pairs(pairs: impl IntoIterator<Item = (String, String)>) -> Vec<Parameter> {
    let mut follows_secret = false;
    let parameter = |(name, value): (String, String)| {
        let is_word = name.len() <= 40 && name.chars().all(|c| c.is_ascii_alphabetic() || "_-.".contains(c));
        let is_secret = SECRET.contains(&name.as_str());
        let has_pass = name.to_ascii_lowercase().contains("pass");
        let is_suspect = !is_secret && (follows_secret || has_pass || !is_word || value.is_empty());
        follows_secret |= is_secret || has_pass;
        Parameter { name, value, is_suspect }
    };
    pairs.into_iter().map(parameter).collect()
}

/// Returns `, did you mean …?` if a known word differs by at most two letters, and by less than half of them.
pub(super) fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let near = known.into_iter().map(|known| (strsim::osa_distance(word, known), known)).min();
    near.filter(|(distance, near)| *distance <= 2 && *distance * 2 <= near.len())
        .map_or_else(String::new, |(_, near)| format!(", did you mean `{near}`?"))
}
