//! The body takes each owned parameter, so no option may consume one, and a detached body must be able to own it.

use std::{fmt::Display, rc::Rc};

use tasklock::synchronized;

struct Report {
    name: String,
}

impl Report {
    fn into_name(self) -> String {
        self.name
    }
}

#[synchronized(key = report.into_name())]
async fn consumed(report: Report) {}

#[synchronized(key = name.unwrap_or_default())]
async fn unwrapped(name: Option<String>) {}

#[synchronized("team", detach)]
async fn not_send(team: Rc<str>) {}

#[synchronized("team", detach)]
async fn not_static(team: impl Display + Send) {}

// The lines that the macro's page advises.
#[synchronized(key = report.name)]
async fn field(report: Report) {}

#[synchronized(key = name.clone().unwrap_or_default())]
async fn cloned(name: Option<String>) {}

#[synchronized("team", detach)]
async fn bounded(team: impl Display + Send + 'static) {}

#[synchronized("team", detach)]
async fn borrowed(team: &impl Display) {}

fn main() {}
