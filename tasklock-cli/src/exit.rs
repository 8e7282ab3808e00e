//! [`Failure`]: why the command ends, and its exit status.

use std::{fmt, io};

use tasklock::LockError;

/// The store failed, or did not answer (`EX_UNAVAILABLE`).
pub(crate) const STORE: u8 = 69;
/// The arguments are wrong (`EX_USAGE`).
pub(crate) const USAGE: u8 = 64;
/// The lock is held, or the ticket is in use (`EX_TEMPFAIL`).
pub(crate) const HELD: u8 = 75;
/// The lock was lost while the command ran, or the ticket has ended.
pub(crate) const LOST: u8 = 79;
/// The command was ended after `--max-hold`. `timeout` has this status, too.
pub(crate) const TOO_LONG: u8 = 124;

/// Phrases in the library's error messages, each with its replacement for the command line.
const CLI_WORDING: [(&str, &str); 9] = [
    ("or call `pause_new`", "or add `--new`"),
    (", and then restart this process)", ")"),
    (", `file:///directory` or `memory:`", " or `file:///directory`"),
    ("use `any` with one key for each permit, or choose", "leave out `--permits`, or choose"),
    ("use `inspect` and `break_lock`", "use `tasklock who`, and `tasklock break` without `--if-silent`"),
    ("use `inspect_all` with", "use `tasklock who` with"),
    ("`Ttl::Never`", "`--ttl never`"),
    ("`Wait::Forever`", "`--wait forever`"),
    ("call `QuorumConfig::found` once", "this wait happens only once"),
];

/// An exit status, and what to say about it.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    pub(crate) message: Option<String>,
    /// Whether another attempt can succeed.
    pub(crate) is_temporary: bool,
    /// What the backend advises for this error.
    pub(crate) repair: Option<&'static str>,
}

impl Failure {
    pub(crate) fn new(code: u8, message: impl fmt::Display) -> Self {
        Failure { message: Some(message.to_string()), ..Failure::silent(code) }
    }

    /// Ends with this exit status, without a message.
    pub(crate) fn silent(code: u8) -> Self {
        Failure { code, message: None, is_temporary: false, repair: None }
    }

    /// Adds a clause to the message.
    pub(crate) fn followed_by(self, clause: impl fmt::Display) -> Self {
        Failure { message: self.message.map(|message| format!("{message}; {clause}")), ..self }
    }

    /// Says what happened. Returns the exit status.
    pub(crate) fn report(self) -> u8 {
        if let Some(message) = self.message {
            say!("{message}");
        }
        self.code
    }
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        let code = match &error {
            LockError::Backend(_) => STORE,
            LockError::Lost { .. } | LockError::TicketEnded { .. } => LOST,
            _ => USAGE,
        };
        let message = match &error {
            LockError::InvalidOption(wrong)
                if matches!(wrong.option, "ttl" | "wait" | "cron" | "zone" | "jitter" | "count" | "permits") =>
            {
                format!("--{} {}: {}", wrong.option, wrong.value, wrong.limit)
            }
            _ => error.to_string(),
        };
        let message = CLI_WORDING.iter().fold(message, |message, (rust, own)| message.replace(rust, own));
        let repair = if let LockError::Backend(error) = &error { error.repair() } else { None };
        Failure { is_temporary: code == STORE && error.is_retryable(), repair, ..Failure::new(code, message) }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        // The reader of our output has seen enough, for example `head`.
        if error.kind() == io::ErrorKind::BrokenPipe { Failure::silent(0) } else { Failure::new(1, error) }
    }
}
