//! The parameters of an address: tasklock's own, and those of RabbitMQ's specification of URIs.

use std::{str::FromStr, time::Duration};

use lapin::uri::SASLMechanism;
use tasklock_connect::{Store, Tls, Verify};
use tasklock_core::{LockError, errors::InvalidUrl};

use super::{PARAMETERS, RabbitConfig, ServerName, check_range};

const CONNECT_TIMEOUT_RANGE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(600));

impl RabbitConfig {
    /// Sets a parameter of the address by its name.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] if the parameter is unknown, or if its value is invalid.
    /// - [`LockError::InvalidOption`] if the value is out of range.
    #[doc(hidden)]
    pub fn parameter(mut self, name: &str, value: &str) -> Result<Self, LockError> {
        let shown = self.shown.clone();
        let time = || shown.duration(name, value);
        let wrong = |advice: &str| LockError::from(shown.wrong(format!("`{name}={value}`: {advice}")));
        match name {
            "timeout" => return self.timeout(time()?),
            "heartbeat" => return self.heartbeat(value.parse().map(Duration::from_secs).or_else(|_| time())?),
            "grace" => return self.grace(time()?),
            "recheck" => return self.recheck(time()?),
            "channels" => return self.number(name, value).map(|channels| self.channels(channels))?,
            "connection_timeout" => {
                let timeout = value.parse().map(Duration::from_millis).or_else(|_| time())?;
                self.connect_timeout = Some(check_range("connection_timeout", timeout, CONNECT_TIMEOUT_RANGE)?);
            }
            "channel_max" => self.channel_max = Some(value.parse().map_err(|_| wrong("write a number up to 65535"))?),
            // Validated, but ignored: lock messages fit into the smallest frame.
            "frame_max" => _ = self.number::<u32>(name, value)?,
            "auth_mechanism" => {
                let known = value.parse().ok().filter(|mechanism| *mechanism != SASLMechanism::RabbitCrDemo);
                self.mechanism = known.ok_or_else(|| wrong("write `plain`, `amqplain`, `external` or `anonymous`"))?;
            }
            "password_file" => self.login.set_file(value),
            "password" => {
                let reason = "the parameter `password` is for an encrypted `keyfile`, which is not supported: decrypt the \
                              key with `openssl pkey`; for the login, write `amqp://user:password@host`";
                return Err(shown.wrong(reason).into());
            }
            "ca" | "cacertfile" => {
                if self.tls(name)?.authorities.replace(value.into()).is_some_and(|before| before.as_os_str() != value)
                    && name == "cacertfile"
                {
                    return Err(shown
                        .wrong("has `ca` and `cacertfile`, which mean the same: remove one of them")
                        .into());
                }
            }
            "system_roots" => self.tls(name)?.system_roots = Some(shown.flag(name, value)?),
            "cert" | "certfile" => {
                let tls = self.tls(name)?;
                tls.certificate = Some(value.into());
                // One file may contain both.
                tls.key.get_or_insert_with(|| value.into());
            }
            "key" | "keyfile" => self.tls(name)?.key = Some(value.into()),
            "verify" => match (self.tls(name)?, value) {
                (_, "verify_peer") => {}
                (tls, "verify_none") => tls.verify = Verify::Nothing,
                _ => return Err(wrong("write `verify_peer` or `verify_none`")),
            },
            "server_name_indication" => {
                let tls = self.tls(name)?;
                if value == "disable" && tls.verify != Verify::Nothing {
                    tls.verify = Verify::Authority;
                }
                self.server_name = match value {
                    "disable" => ServerName::Disabled,
                    "" => return Err(wrong("write the name in the broker's certificate, or `disable`")),
                    other => ServerName::Other(other.to_owned()),
                };
            }
            // Accepted, but ignored. Addresses for RabbitMQ's own client often have these parameters, and ignoring them
            // does not weaken tasklock's checks.
            "fail_if_no_peer_cert" | "depth" => _ = self.tls(name)?,
            _ => return Err(shown.unknown_parameter(Store::RabbitMq, name, &PARAMETERS).into()),
        }
        Ok(self)
    }

    fn number<T: FromStr>(&self, name: &str, value: &str) -> Result<T, InvalidUrl> {
        value.parse().map_err(|_| self.shown.wrong(format!("`{name}={value}` is not a number")))
    }

    fn tls(&mut self, name: &str) -> Result<&mut Tls, InvalidUrl> {
        let plain = || self.shown.wrong(format!("the parameter `{name}` needs an address with `amqps://`"));
        self.tls.as_mut().ok_or_else(plain)
    }
}
