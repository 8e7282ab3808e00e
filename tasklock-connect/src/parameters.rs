//! The parameters of an address, and which of them a message may name.

use percent_encoding::percent_decode_str;

/// Parameters that are a secret, or may contain one.
const SECRET: [&str; 8] =
    ["password", "pass", "sentinel_pass", "sslpassword", "oauth_client_secret", "direct", "endpoint", "options"];
/// Parameters of TLS whose names are too short for a suggestion of a similar name.
const OF_TLS: [&str; 7] = ["tls", "ssl", "use_tls", "use_ssl", "ca", "cert", "key"];

#[derive(Clone)]
pub(super) struct Parameter {
    pub(super) name: String,
    pub(super) value: String,
    /// The value with each `+` kept as a plus sign, rather than decoded as a space.
    pub(super) literal: String,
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

    /// Returns the value for a message, if it is one word and no part of a password.
    pub(super) fn harmless_word(&self) -> Option<&str> {
        let is_word =
            self.value.len() <= 63 && self.value.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        (is_word && !self.is_suspect).then_some(&self.value)
    }

    /// Returns the error text for this parameter, when the backend accepts only the names in `known`. `escaping` says how
    /// to write a password that contains the separator of parameters.
    pub(super) fn unknown(&self, known: &[&str], advice: Option<&str>, escaping: &str) -> String {
        let name = self.name.as_str();
        let is_recognized = OF_TLS.contains(&name) || nearest_word(name, known.iter().copied()).is_some();
        if self.is_suspect && !is_recognized {
            let otherwise = advice.map(|advice| format!("; otherwise, {advice}")).unwrap_or_default();
            return format!("unknown parameter, which may be part of a password: {escaping}{otherwise}");
        }
        unknown(name, known, advice)
    }

    /// Returns the error text for a value that has swallowed the parameter `other`.
    pub(super) fn has_swallowed(&self, other: &str, separator: &str) -> String {
        let other = if self.is_suspect || self.is_secret() && other != "prefix" { "…" } else { other };
        format!("the value of `{}` contains `{other}=`: separate parameters with {separator}", self.named())
    }
}

/// Returns the error text for a parameter that is not in `known`. `advice` says what to write instead.
pub(super) fn unknown(name: &str, known: &[&str], advice: Option<&str>) -> String {
    let near = if OF_TLS.contains(&name) { String::new() } else { nearest(name, known.iter().copied()) };
    match advice {
        _ if !near.is_empty() => format!("unknown parameter `{name}`{near}"),
        Some(advice) => format!("unknown parameter `{name}`, {advice}"),
        None => format!("unknown parameter `{name}`: remove it"),
    }
}

/// Reads `a=1&b=2`. A `+` is a space, except in the passwords of tasklock's own stores.
pub(super) fn of_query(query: &str, is_own_store: bool) -> Vec<Parameter> {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    list(query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = decode(name);
        let keeps_plus = is_own_store && (name.ends_with("password") || name.ends_with("password_file"));
        (name, if keeps_plus { decode(value) } else { decode(&value.replace('+', " ")) }, decode(value))
    }))
}

pub(super) fn of_pairs(pairs: Vec<(String, String)>) -> Vec<Parameter> {
    list(pairs.into_iter().map(|(name, value)| (name, value.clone(), value)))
}

fn list(given: impl Iterator<Item = (String, String, String)>) -> Vec<Parameter> {
    let mut follows_secret = false;
    let parameter = |(name, value, literal): (String, String, String)| {
        let is_word = name.len() <= 40 && name.chars().all(|c| c.is_ascii_alphabetic() || "_-.".contains(c));
        let is_secret = SECRET.contains(&name.as_str());
        let has_pass = name.to_ascii_lowercase().contains("pass");
        let is_suspect = !is_secret && (follows_secret || has_pass || !is_word || value.is_empty());
        follows_secret |= is_secret || has_pass;
        Parameter { name, value, literal, is_suspect }
    };
    given.map(parameter).collect()
}

/// Returns `, did you mean …?` if there is a [`nearest_word`].
pub(super) fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    nearest_word(word, known).map_or_else(String::new, |near| format!(", did you mean `{near}`?"))
}

/// Returns the known word closest to `word`, if the edit distance is at most 2 and at most half of the known word's
/// length.
pub fn nearest_word<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let near = known.into_iter().map(|known| (strsim::osa_distance(word, known), known)).min();
    near.filter(|(distance, near)| *distance <= 2 && *distance * 2 <= near.len()).map(|(_, near)| near)
}
