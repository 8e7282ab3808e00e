//! Recognizes two values of one kind by their names, such as `from_account` and `to_account`. Each of them needs its
//! own lock, and the *role* (`from`, `to`) must not be part of its key.

use crate::key::{Access, Key};

const ROLES: [[&str; 2]; 9] = [
    ["from", "to"],
    ["source", "target"],
    ["source", "destination"],
    ["source", "dest"],
    ["src", "dst"],
    ["src", "dest"],
    ["sender", "receiver"],
    ["sender", "recipient"],
    ["payer", "payee"],
];

/// The parts of a name or a text, such as `req`, `from` and `id` in `req.from_id`.
pub(crate) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty())
}

/// Whether two texts differ in a role, and in nothing else.
pub(crate) fn are_pair(one: &str, other: &str) -> bool {
    let differences: Vec<_> = words(one).zip(words(other)).filter(|(one, other)| one != other).collect();
    let are_roles = |&(one, other): &(&str, &str)| ROLES.contains(&[one, other]) || ROLES.contains(&[other, one]);
    words(one).count() == words(other).count() && !differences.is_empty() && differences.iter().all(are_roles)
}

/// Returns the first two values of these keys that are a pair.
pub(crate) fn pair_in(keys: &[Key]) -> Option<[&Access; 2]> {
    let values = || keys.iter().flat_map(Key::values);
    values().find_map(|one| values().find(|other| are_pair(&one.text, &other.text)).map(|other| [one, other]))
}

/// Returns what a name says about the kind of its value: `account` for `req.from_account_id`.
pub(crate) fn kind_in(name: &str) -> Option<&str> {
    let is_role = |word: &str| ROLES.as_flattened().contains(&word);
    let field = name.split('.').find(|field| words(field).any(is_role))?;
    words(field).find(|word| !is_role(word) && *word != "id")
}
