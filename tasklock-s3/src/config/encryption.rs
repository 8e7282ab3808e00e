//! [`Encryption`]: the header that some policies demand of each write.

use tasklock_connect::Address;
use tasklock_core::LockError;

use super::values::invalid;

const KINDS: [&str; 3] = ["AES256", "aws:kms", "aws:kms:dsse"];

/// The server-side encryption to request. If neither field is set, the bucket's default applies.
#[derive(Clone, Default)]
pub(crate) struct Encryption {
    pub(super) kind: Option<String>,
    pub(super) kms_key: Option<String>,
}

impl Encryption {
    pub(super) fn from_address(address: &mut Address) -> Result<Self, LockError> {
        let encryption = Encryption { kind: address.take("sse"), kms_key: address.take("kms_key") };
        encryption.settings().map(|_| encryption)
    }

    /// Returns the settings of `object_store`.
    pub(super) fn settings(&self) -> Result<Vec<(&'static str, String)>, LockError> {
        let Some(kind) = self.kind.as_deref().or(self.kms_key.as_ref().map(|_| "aws:kms")) else {
            return Ok(Vec::new());
        };
        if !KINDS.contains(&kind) {
            return Err(invalid("sse", "write `AES256`, `aws:kms` or `aws:kms:dsse`"));
        }
        let mut settings = vec![("aws_server_side_encryption", kind.to_owned())];
        match &self.kms_key {
            Some(_) if kind == "AES256" => return Err(invalid("kms_key", "a key needs `sse=aws:kms`, or no `sse`")),
            Some(key) if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) => {
                return Err(invalid("kms_key", "write the ARN, the ID or the alias of a key"));
            }
            key => settings.extend(key.clone().map(|key| ("aws_sse_kms_key_id", key))),
        }
        Ok(settings)
    }
}
