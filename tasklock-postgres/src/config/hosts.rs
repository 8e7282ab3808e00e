//! [`Endpoint`]: the hosts of an address, each with its port.

use std::{fmt, net::IpAddr, path::Path};

use percent_encoding::percent_decode_str;
use tasklock_connect::Host;

use crate::config::values::Values;

const PORT: u16 = 5432;
/// Where the builds of psql expect the socket of a local server.
const SOCKET_FOLDERS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// One host of an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Endpoint {
    /// A host name, an IP address, or the directory of a Unix socket.
    pub(crate) name: String,
    /// Replaces the lookup of the name.
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: u16,
}

impl Endpoint {
    pub(crate) fn is_socket(&self) -> bool {
        self.name.starts_with('/')
    }

    /// Returns the names by which `.pgpass` may know this host.
    pub(crate) fn names(&self) -> Vec<&str> {
        let is_default = SOCKET_FOLDERS.contains(&self.name.as_str());
        [self.name.as_str()].into_iter().chain(is_default.then_some("localhost")).collect()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Host { name: self.name.escape_debug().to_string(), port: Some(self.port) }, f)
    }
}

/// Returns at least one host.
pub(super) fn endpoints(values: &Values<'_>) -> Result<Vec<Endpoint>, String> {
    let (mut names, ports) = names_and_ports(values);
    let addresses: Vec<Option<IpAddr>> = list(values.get("hostaddr")).map(|text| text.trim().parse().ok()).collect();
    if names.is_empty() {
        names.resize(addresses.len().max(1), String::new());
    }
    let count = names.len();
    if ports.len() > 1 && ports.len() != count {
        return Err(format!("has {} ports for {count} hosts: write one port, or one for each host", ports.len()));
    }
    if !addresses.is_empty() && addresses.len() != count {
        return Err(format!("has {} values of `hostaddr` for {count} hosts: write one for each host", addresses.len()));
    }
    let endpoint = |(at, name): (usize, String)| {
        let port = ports.get(at).or(ports.first()).copied().flatten().unwrap_or(PORT);
        let address = addresses.get(at).copied().flatten();
        let name = match address {
            Some(address) if name.is_empty() || name.starts_with('/') => address.to_string(),
            None if name.is_empty() && values.config.follows_environment => default_socket(port),
            // Skip an empty host in a list, because `localhost` is a different server on each machine.
            None if name.is_empty() => (count == 1).then(|| "localhost".to_owned())?,
            _ => name,
        };
        Some(Endpoint { name, address, port })
    };
    let endpoints: Vec<_> = names.into_iter().enumerate().filter_map(endpoint).collect();
    if endpoints.is_empty() { Err("names no host".to_owned()) } else { Ok(endpoints) }
}

/// Returns the host names and the ports. `host=` is appended to the hosts before the path, whereas in psql it would
/// replace them.
fn names_and_ports(values: &Values<'_>) -> (Vec<String>, Vec<Option<u16>>) {
    let before_path = &values.config.hosts;
    let given = |name| values.config.given.get(name).map(String::as_str);
    let ports_of = |text| list(text).map(|port| port.trim().parse().ok()).collect::<Vec<_>>();
    let (mut names, mut ports): (Vec<_>, Vec<_>) = before_path
        .iter()
        .map(|host| (percent_decode_str(&host.name).decode_utf8_lossy().into_owned(), host.port))
        .unzip();
    let more_names = list(given("host")).map(str::to_owned).collect::<Vec<_>>();
    let more_ports = ports_of(given("port"));
    let has_hosts = names != [""];
    if has_hosts && !more_names.is_empty() && more_ports.len() == more_names.len() {
        ports.extend(more_ports);
    } else if !more_ports.is_empty() || ports == [None] {
        ports = ports_of(values.get("port"));
    }
    if has_hosts {
        names.extend(more_names);
    } else {
        names = list(values.get("host")).map(str::to_owned).collect();
    }
    (names, ports)
}

fn list(text: Option<&str>) -> impl Iterator<Item = &str> {
    text.filter(|text| !text.is_empty()).into_iter().flat_map(|text| text.split(','))
}

fn default_socket(port: u16) -> String {
    let has_socket = |folder: &&str| Path::new(folder).join(format!(".s.PGSQL.{port}")).exists();
    SOCKET_FOLDERS.into_iter().find(has_socket).unwrap_or("localhost").to_owned()
}
