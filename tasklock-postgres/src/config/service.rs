//! Reads `pg_service.conf`, which gives names to groups of parameters.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use tasklock_connect::{PASSWORD_LIMIT, read_lines, warn_of_other_encoding};

use crate::config::{environment::Environment, libpq};

/// Where Debian, and then Red Hat and others, keep the file of the whole machine.
const SYSTEM_CONFIG_DIRS: [&str; 3] = ["/etc/postgresql-common", "/etc/sysconfig/pgsql", "/etc"];

type Parameters = BTreeMap<&'static str, String>;

/// Returns the parameters of a service, from the first file that has it.
pub(super) fn read(service: &str, environment: &Environment) -> Result<Parameters, String> {
    let named = environment.get("PGSERVICEFILE").map(PathBuf::from);
    let own = named.or_else(|| environment.file(".pg_service.conf").filter(|file| file.exists()));
    let folders = environment.get("PGSYSCONFDIR").map_or(SYSTEM_CONFIG_DIRS.to_vec(), |folder| vec![folder]);
    let of_system = folders.into_iter().map(|folder| PathBuf::from(folder).join("pg_service.conf"));
    for file in own.into_iter().chain(of_system.filter(|file| file.exists())) {
        if let Some(parameters) =
            parse_service(&file, &String::from_utf8_lossy(&read_lines(&file, PASSWORD_LIMIT)?), service)?
        {
            return Ok(parameters);
        }
    }
    Err(format!("the service `{service}` is not defined: add it to `~/.pg_service.conf`, or set `PGSERVICEFILE`"))
}

fn parse_service(file: &Path, text: &str, service: &str) -> Result<Option<Parameters>, String> {
    parse_section(file, text, service).map_err(|why| format!("in `{}`, {why}", file.display()))
}

fn parse_section(file: &Path, text: &str, service: &str) -> Result<Option<Parameters>, String> {
    let mut lines = text.lines().map(str::trim).zip(1..);
    if !lines.any(|(line, _)| line.starts_with(&format!("[{service}]"))) {
        return Ok(None);
    }
    let mut parameters = BTreeMap::new();
    for (line, number) in lines.take_while(|(line, _)| !line.starts_with('[')) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let known = |name| libpq::PARAMETERS.iter().find(|(known, _)| *known == name && name != "service");
        // The line may contain a password.
        let Some(((name, _), value)) = line.split_once('=').and_then(|(name, value)| Some((known(name)?, value)))
        else {
            return Err(format!("line {number} is not a psql parameter: write `name=value`, without spaces"));
        };
        warn_of_other_encoding(file, line, number);
        libpq::check(name, value, name)?;
        parameters.entry(*name).or_insert_with(|| value.to_owned());
    }
    Ok(Some(parameters))
}

/// Searches the content for the service `app`. The parameters stay the same if they are written again.
#[cfg(any(test, fuzzing))]
pub fn fuzz(content: &[u8]) {
    let file = Path::new("pg_service.conf");
    let Ok(Some(parameters)) = parse_service(file, &String::from_utf8_lossy(content), "app") else { return };
    let lines: String = parameters.iter().flat_map(|(name, value)| [*name, "=", value, "\n"]).collect();
    assert_eq!(parse_service(file, &format!("[app]\n{lines}"), "app"), Ok(Some(parameters)));
}
