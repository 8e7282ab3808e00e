//! Puts a marked password into whole and broken addresses, and searches for it in everything that tasklock prints.

use std::fmt::Debug;

use tasklock::{
    __private::connect::{Address, Host},
    LockError,
};

use crate::{Random, logged};

/// Each password contains this text, or begins and ends with its halves.
pub const MARK: &str = "hunter2";
/// No output may contain one of these.
const HALVES: [&str; 2] = ["hunt", "ter2"];
/// Characters that mean something in an address.
const SIGNS: [&str; 16] = ["/", "#", "?", "@", ":", ",", ";", "&", "=", "%", " ", "'", "\\", "[", "+", "\n"];

/// Returns addresses with mistakes that people make. `PASSWORD` marks its place in each template.
///
/// - The password contains each sign at each position, as typed.
/// - One character outside the password is missing, doubled or replaced, or the address ends there.
/// - Random passwords have several signs.
#[must_use]
pub fn addresses(templates: &[String]) -> Vec<String> {
    let (mut all, mut random) = (Vec::new(), Random::new(7));
    for template in templates {
        let with = |password: &str| template.replace("PASSWORD", password);
        for sign in SIGNS {
            let passwords = (0..=MARK.len()).map(|at| format!("{}{sign}{}", &MARK[..at], &MARK[at..]));
            all.extend(
                passwords.chain([format!("12{sign}{MARK}"), format!("5672{sign}{MARK}")]).map(|text| with(&text)),
            );
        }
        for _ in 0..300 {
            let pieces = (0..=random.next(5)).map(|_| match random.next(20) {
                16.. => "ter2",
                sign => SIGNS[usize::try_from(sign).unwrap_or(0)],
            });
            all.push(with(&format!("hunt{}ter2", pieces.collect::<String>())));
        }
        let (whole, start) = (with(MARK), template.find("PASSWORD").unwrap_or(0));
        for at in (0..whole.len()).filter(|at| !(start..start + MARK.len()).contains(at)) {
            let (before, character, after) = (&whole[..at], &whole[at..=at], &whole[at + 1..]);
            let replacements = SIGNS.into_iter().map(str::to_owned).chain([String::new(), character.repeat(2)]);
            all.extend(replacements.map(|replacement| format!("{before}{replacement}{after}")));
            all.push(before.to_owned());
        }
    }
    all
}

/// Returns whether the text contains a part of the password.
#[must_use]
pub fn has_mark(text: &str) -> bool {
    HALVES.iter().any(|half| text.contains(half))
}

/// Returns whether an address leads to `127.0.0.1` with this port, and nowhere else. Tests connect to no other address.
#[must_use]
pub fn leads_to(text: &str, port: u16) -> bool {
    let Ok(mut address) = Address::parse(text) else { return true };
    let own = Host { name: "127.0.0.1".to_owned(), port: Some(port) };
    let hosts = address.take_hosts().unwrap_or_default();
    match (address.peek("host"), address.peek("port"), address.peek("hostaddr").or(address.peek("direct"))) {
        (None, None, None) => hosts == [own],
        (Some(name), Some(number), None) => address.is_keywords() && name == own.name && number == port.to_string(),
        _ => false,
    }
}

/// Reads all variants of the templates with `from_url`, and connects with some of those that lead to this port.
///
/// # Panics
///
/// If an error, a `Debug` output or the log contains a part of the password.
pub async fn are_never_shown<C: Debug>(templates: &[String], port: u16, from_url: fn(&str) -> Result<C, LockError>) {
    let (log, _gathering) = logged();
    let (mut leaks, mut valid) = (Vec::new(), Vec::new());
    let mut check = |address: &str, output: String| {
        if has_mark(&output) {
            leaks.push(format!("{address:?}: {output}"));
        }
    };
    for address in addresses(templates) {
        let read = from_url(&address);
        check(&address, format!("{read:?}"));
        if read.is_ok() && leads_to(&address, port) {
            valid.push(address);
        } else if Address::parse(&address).map_or(true, |parsed| parsed.scheme().is_none()) {
            check(&address, format!("{:?}", tasklock::connect(&address).await));
        }
    }
    assert!(valid.len() >= 20, "only {} addresses are valid", valid.len());
    for address in valid.iter().step_by(valid.len() / 20) {
        check(address, format!("{:?}", tasklock::connect(address).await));
    }
    log.lines().into_iter().for_each(|line| check("the log", line));
    assert!(
        leaks.is_empty(),
        "{} outputs show the password:\n{}",
        leaks.len(),
        leaks[..leaks.len().min(40)].join("\n")
    );
}
