//! [`Finding`]: the result of one check, as text and as JSON.

use serde_json::{Value, json};
use tasklock::backend::Unchecked;

use crate::{exit::Failure, output};

/// Indents the further lines of a finding, so that they align with its result.
const INDENT: &str = "              ";
const TEMPORARY: &str =
    "this error may pass. If it stays, correct what the message names, or read the log of the server and of any proxy";
const PERMANENT: &str = "correct what this message names: a retry does not help";

#[derive(Default)]
pub(super) struct Finding {
    pub(super) check: &'static str,
    pub(super) result: String,
    /// What to change, if anything.
    pub(super) advice: Option<String>,
    /// What the check needs, if it has no result.
    pub(super) unchecked: Option<String>,
    /// Further lines of the text.
    pub(super) details: Vec<String>,
    /// Further fields of the JSON object.
    pub(super) fields: Vec<(&'static str, Value)>,
}

impl Finding {
    pub(super) fn good(check: &'static str, result: impl Into<String>) -> Self {
        Finding { check, result: result.into(), ..Finding::default() }
    }

    pub(super) fn bad(check: &'static str, result: impl Into<String>, advice: impl Into<String>) -> Self {
        Finding { advice: Some(advice.into()), ..Self::good(check, result) }
    }

    /// The finding of a check that returned an error. The advice is the backend's, or else generic, because only the
    /// backend knows the cause. For example, a backend names a missing permission in its message.
    pub(super) fn failed(check: &'static str, error: impl Into<Failure>) -> Self {
        let Failure { message, is_temporary, repair, .. } = error.into();
        let general = if is_temporary { TEMPORARY } else { PERMANENT };
        Self::bad(check, message.unwrap_or_default(), repair.unwrap_or(general))
    }

    pub(super) fn unchecked(check: &'static str, subject: &str, needs: impl Into<String>) -> Self {
        Finding { unchecked: Some(needs.into()), ..Self::good(check, format!("not checked: {subject}")) }
    }

    pub(super) fn unchecked_setting(Unchecked { subject, needs, .. }: Unchecked) -> Self {
        Self::unchecked("settings", &subject, needs)
    }

    fn json(&self) -> String {
        let Finding { check, result, advice, unchecked, .. } = self;
        let mut object = json!({ "check": check, "result": result, "advice": advice, "unchecked": unchecked });
        for (name, value) in &self.fields {
            object[name] = value.clone();
        }
        format!("{object}\n")
    }

    fn text(&self) -> String {
        let (mark, next_step) = match (&self.advice, &self.unchecked) {
            (Some(advice), _) => ("!!", Some(format!("-> {advice}"))),
            (None, Some(needs)) => ("??", Some(format!("-> the check needs {needs}"))),
            (None, None) => ("ok", None),
        };
        let further: String = next_step.iter().chain(&self.details).map(|line| format!("{INDENT}{line}\n")).collect();
        format!("{mark}  {:<9} {}\n{further}", self.check, self.result)
    }
}

pub(super) fn print(findings: &[Finding], as_json: bool) -> Result<(), Failure> {
    let form = if as_json { Finding::json } else { Finding::text };
    output::print(&findings.iter().map(form).collect::<String>()).map(drop)
}
