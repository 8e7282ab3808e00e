//! [`Values`]: the parameters of libpq, from the address, else from the service, else from the environment.

use std::{collections::BTreeMap, path::PathBuf};

use crate::config::{
    libpq::{self, LOCATION_PARAMETERS, PARAMETERS},
    service,
    settings::PostgresConfig,
};

pub(super) struct Values<'a> {
    pub(super) config: &'a PostgresConfig,
    service: BTreeMap<&'static str, String>,
}

impl<'a> Values<'a> {
    /// Reads the `service=` section of pg_service.conf, and validates the environment variables that apply.
    pub(super) fn of(config: &'a PostgresConfig) -> Result<Self, String> {
        let mut values = Values { config, service: BTreeMap::new() };
        if let Some(name) = values.get("service") {
            values.service = service::read(name, &config.environment)?;
        }
        for (name, _) in PARAMETERS {
            if let Some((variable, value)) = values.variable(name).filter(|_| values.may_apply(name)) {
                libpq::check(name, value, variable)?;
            }
        }
        Ok(values)
    }

    /// Returns a value. An empty one means the default, and hides the variable.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let of_variable = || self.variable(name).filter(|_| self.may_apply(name)).map(|(_, value)| value);
        self.written(name).or_else(of_variable).filter(|value| !value.is_empty())
    }

    /// Returns a value of the address or of its service.
    pub(super) fn written(&self, name: &str) -> Option<&str> {
        self.config.given.get(name).or_else(|| self.service.get(name)).map(String::as_str)
    }

    /// Returns a number above 0. For libpq, 0 means the default.
    pub(super) fn number(&self, name: &str) -> Option<u32> {
        self.get(name)?.trim().parse().ok().filter(|number| *number > 0)
    }

    /// Returns the file that a parameter names, or else its default below the home directory.
    pub(super) fn file(&self, name: &str, default: &str) -> Option<PathBuf> {
        self.get(name).map(PathBuf::from).or_else(|| self.config.environment.file(default))
    }

    /// Returns the variable that psql would use, and its value.
    pub(super) fn variable(&self, name: &str) -> Option<(&'static str, &str)> {
        let variable = PARAMETERS.iter().find(|(known, _)| *known == name)?.1?;
        Some((variable, self.config.environment.get(variable).filter(|_| self.written(name).is_none())?))
    }

    /// Returns the variable if the value comes from it, and else the name of the parameter.
    pub(super) fn named(&self, name: &'static str) -> &'static str {
        self.variable(name).map_or(name, |(variable, _)| variable)
    }

    /// Returns whether the environment may supply this parameter. Variables differ between a shell, cron and a service,
    /// so if one selected another server or database, two processes with one address could both hold a lock.
    fn may_apply(&self, name: &str) -> bool {
        self.config.follows_environment || !LOCATION_PARAMETERS.contains(&name)
    }
}
