//! [`Key`]: the text that names a lock.

use std::{
    borrow::Cow,
    fmt,
    hash::{BuildHasher, Hash, Hasher},
    sync::{Arc, LazyLock},
};

const MAX_NAME: usize = 512;
const MAX_PREFIX: usize = 64;

/// Separates prefix and name. No prefix may contain this character, so a key has only one possible prefix.
const JOIN: char = ':';

/// The hasher of keys. Its seed is random for each process, so that an attacker cannot choose keys that collide.
#[cfg(not(feature = "testing"))]
type Hashes = hashbrown::DefaultHashBuilder;
/// A deterministic hasher. The hash decides the order in which the driver visits keys, and a seeded test must reproduce
/// that order.
#[cfg(feature = "testing")]
type Hashes = std::hash::BuildHasherDefault<std::hash::DefaultHasher>;

static HASHER: LazyLock<Hashes> = LazyLock::new(Hashes::default);

/// The text that names a lock: 1 to 512 bytes without control characters. Cheap to clone.
///
/// A backend receives the key with the prefix of its locker: `prefix:name`. A key may contain any other character, such
/// as `/`, `..`, `{`, `*` or quotes. The backend must escape what has a meaning at its store.
#[derive(Clone)]
pub struct Key(Arc<Parts>);

#[derive(Clone)]
struct Parts {
    text: Box<str>,
    name_at: u32,
    pool: bool,
    /// Calculated once, because every acquisition needs it several times. The seed is random for each process.
    hash: u64,
}

impl Key {
    /// Creates a key from text that the store has returned, without validating it.
    pub(crate) fn stored(text: &str) -> Self {
        Self::from_parts(text.into(), 0)
    }

    /// Creates a key without a prefix.
    ///
    /// # Errors
    ///
    /// [`InvalidKey`] if the name is empty, longer than 512 bytes, or contains a control character.
    pub fn new(name: impl AsRef<str>) -> Result<Self, InvalidKey> {
        let name = name.as_ref();
        check_name(name)?;
        Ok(Self::from_parts(name.into(), 0))
    }

    /// Returns the whole key with its prefix. Backends use this text at the store.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// Returns the name without the prefix, as the user wrote it.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.text[self.0.name_at as usize..]
    }

    /// Returns the key of the pool with this name. A pool and a lock with one name have different keys.
    #[must_use]
    pub fn for_pool(mut self) -> Self {
        if !self.0.pool {
            let parts = Arc::make_mut(&mut self.0);
            (parts.pool, parts.hash) = (true, !parts.hash);
        }
        self
    }

    /// Returns whether this key names a pool. A store must keep pools and locks apart, because [`as_str`](Key::as_str)
    /// is equal for both.
    #[must_use]
    pub fn is_pool(&self) -> bool {
        self.0.pool
    }

    /// Returns a key for one member of this pool.
    pub(crate) fn of_member(&self, member: &str) -> Self {
        self.part(member).for_pool()
    }

    /// Derives an internal sub-key from this key. It contains a line break, so no user can create an equal key.
    pub(crate) fn part(&self, name: &str) -> Self {
        Self::from_parts(format!("{}\n{name}", self.0.text), self.0.name_at)
    }

    pub(crate) fn hash64(&self) -> u64 {
        self.0.hash
    }

    fn from_parts(text: String, name_at: u32) -> Self {
        let hash = HASHER.hash_one(&*text);
        Key(Arc::new(Parts { text: text.into(), name_at, pool: false, hash }))
    }

    /// Replaces the prefix.
    fn behind(self, prefix: &Prefix) -> Self {
        if prefix.0.is_empty() && self.0.name_at == 0 { self } else { Self::joined(prefix, self.name()) }
    }

    fn joined(prefix: &Prefix, name: &str) -> Self {
        let mut text = String::with_capacity(prefix.0.len() + name.len());
        text.push_str(&prefix.0);
        text.push_str(name);
        Self::from_parts(text, prefix.len())
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.pool == other.0.pool && self.0.text == other.0.text
    }
}

impl Eq for Key {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.text.hash(state);
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// The prefix of a locker with its separator, or an empty text.
#[derive(Clone, Debug)]
pub(crate) struct Prefix(Arc<str>);

impl Prefix {
    pub(crate) fn new(prefix: &str) -> Result<Self, InvalidKey> {
        if prefix.is_empty() {
            return Ok(Prefix(Arc::from("")));
        }
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/');
        if prefix.len() > MAX_PREFIX || !prefix.chars().all(fits) {
            return Err(InvalidKey::Prefix { prefix: excerpt(prefix), max: MAX_PREFIX });
        }
        Ok(Prefix(Arc::from(format!("{prefix}{JOIN}"))))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns a key for tasklock's own data under this prefix. It contains a line break, so no user can create an
    /// equal key.
    pub(crate) fn own_key(&self, name: &str) -> Key {
        Key::joined(self, &format!("\n{name}"))
    }

    fn len(&self) -> u32 {
        u32::try_from(self.0.len()).unwrap_or(0)
    }
}

/// Everything that can name a lock: text, or a [`Key`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a valid lock key",
    label = "expected text or a `Key`",
    note = "for one key, format it: `format!(\"job:{{id}}\")`",
    note = "for several keys, call `lock.all([a, b])`"
)]
pub trait IntoKey {
    /// Converts this value to a key without a prefix.
    ///
    /// # Errors
    ///
    /// [`InvalidKey`] if the text cannot be a key.
    fn into_key(self) -> Result<Key, InvalidKey>;

    /// Converts this value to the key of a lock with a prefix. Every operation on a lock calls this method, which
    /// rejects keys of pools.
    #[doc(hidden)]
    #[allow(private_interfaces)]
    fn into_key_in(self, prefix: &Prefix) -> Result<Key, InvalidKey>
    where
        Self: Sized,
    {
        let key = self.into_key()?;
        if key.0.pool {
            return Err(InvalidKey::Pool { name: excerpt(key.name()) });
        }
        Ok(key.behind(prefix))
    }
}

macro_rules! text_into_key {
    ($($text:ty),*) => {$(
        impl IntoKey for $text {
            fn into_key(self) -> Result<Key, InvalidKey> {
                Key::new(self)
            }

            #[allow(private_interfaces)]
            fn into_key_in(self, prefix: &Prefix) -> Result<Key, InvalidKey> {
                let name: &str = self.as_ref();
                check_name(name)?;
                Ok(Key::joined(prefix, name))
            }
        }
    )*};
}
text_into_key!(&str, String, Cow<'_, str>, Arc<str>, Box<str>);
text_into_key!(&&str, &String, &&String, &Cow<'_, str>, &Arc<str>, &Box<str>);

impl IntoKey for Key {
    fn into_key(self) -> Result<Key, InvalidKey> {
        Ok(self)
    }
}

impl IntoKey for &Key {
    fn into_key(self) -> Result<Key, InvalidKey> {
        Ok(self.clone())
    }
}

impl IntoKey for Result<Key, InvalidKey> {
    fn into_key(self) -> Result<Key, InvalidKey> {
        self
    }
}

pub(crate) fn pool_key(name: impl IntoKey, prefix: &Prefix) -> Result<Key, InvalidKey> {
    Ok(name.into_key()?.behind(prefix).for_pool())
}

/// The text cannot be a key or a prefix. The message contains the text and the limit.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidKey {
    /// The name is empty.
    #[error("lock name is empty; it must be 1 to {MAX_NAME} bytes long")]
    Empty,
    /// The name is too long.
    #[error("lock name {name} is {len} bytes long; the limit is {max}")]
    #[non_exhaustive]
    TooLong {
        /// The beginning of the name.
        name: String,
        /// The length of the name in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The name contains a control character, which logs could not show.
    #[error("lock name {name} has the control character {found:?} at byte {at}; control characters are not allowed")]
    #[non_exhaustive]
    Control {
        /// The beginning of the name.
        name: String,
        /// The control character.
        found: char,
        /// Its position in bytes.
        at: usize,
    },
    /// The operation needs the key of a lock, and this is the key of a pool.
    #[error("{name} is the key of a pool, not of a lock; use it through `Locker::pool`")]
    #[non_exhaustive]
    Pool {
        /// The beginning of the name.
        name: String,
    },
    /// The prefix is too long or contains other characters than `A-Z a-z 0-9 - _ . /`.
    #[error("prefix {prefix} is invalid: use at most {max} characters from A-Z a-z 0-9 - _ . /")]
    #[non_exhaustive]
    Prefix {
        /// The beginning of the prefix.
        prefix: String,
        /// The limit in bytes.
        max: usize,
    },
}

pub(crate) fn check_name(name: &str) -> Result<(), InvalidKey> {
    if name.is_empty() {
        return Err(InvalidKey::Empty);
    }
    if name.len() > MAX_NAME {
        return Err(InvalidKey::TooLong { name: excerpt(name), len: name.len(), max: MAX_NAME });
    }
    if may_have_controls(name.as_bytes())
        && let Some((at, found)) = name.char_indices().find(|(_, c)| c.is_control())
    {
        return Err(InvalidKey::Control { name: excerpt(name), found, at });
    }
    Ok(())
}

/// Returns whether `name` has a byte outside printable ASCII, which is rare. The loop has no early exit, so that the
/// compiler can vectorize it.
fn may_have_controls(name: &[u8]) -> bool {
    name.iter().fold(false, |odd, b| odd | !matches!(b, b' '..=b'~'))
}

/// Returns the beginning of a rejected text, quoted for a message.
fn excerpt(value: &str) -> String {
    const SHOWN: usize = 40;
    let mut chars = value.chars();
    let start: String = chars.by_ref().take(SHOWN).collect();
    if chars.next().is_some() { format!("{start:?}…") } else { format!("{start:?}") }
}

/// Checks that a prefixed key keeps its name, and that errors contain no control characters. The first line of `text`
/// is the prefix.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    let (prefix, name) = text.split_once('\n').unwrap_or(("", text));
    match Prefix::new(prefix).and_then(|prefix| name.into_key_in(&prefix)) {
        Ok(key) => assert!(key.name() == name && key.as_str().starts_with(prefix) && !name.contains(char::is_control)),
        Err(error) => assert!(!error.to_string().contains(char::is_control)),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn names_have_limits() {
        assert_eq!(Key::new(""), Err(InvalidKey::Empty));
        assert!(Key::new("x".repeat(512)).is_ok());
        let long = Key::new("x".repeat(513)).unwrap_err();
        assert!(long.to_string().contains("513") && long.to_string().contains("512"), "{long}");
        for hostile in ["a\nb", "a\0", "\u{7f}", "caf\u{85}"] {
            for before in 0..40 {
                let name = "é".repeat(before) + hostile + &"x".repeat(40 - before);
                let at = before * 2 + hostile.find(char::is_control).unwrap();
                assert_matches!(Key::new(&name), Err(InvalidKey::Control { at: found, .. }) if found == at,
                    "{name:?}");
            }
        }
        for odd in ["../../etc/passwd", "{slot}", "a*b?[c]", "ключ", "a b", "日本語"] {
            assert_eq!(Key::new(odd).unwrap().as_str(), odd);
        }
    }

    #[test]
    fn a_pool_is_not_the_lock_of_its_name() {
        let lock = Key::new("a").unwrap();
        let pool = lock.clone().for_pool();
        assert_ne!(lock, pool);
        assert_ne!(lock.hash64(), pool.hash64());
        assert_eq!((pool.name(), pool.is_pool(), lock.is_pool()), ("a", true, false));
        assert_eq!(pool.clone().for_pool(), pool);
        let prefix = Prefix::new("p").unwrap();
        assert_matches!((&pool).into_key_in(&prefix), Err(InvalidKey::Pool { .. }));
        let again = pool_key(pool_key(&pool, &prefix).unwrap(), &prefix).unwrap();
        assert_eq!((again.as_str(), again.is_pool()), ("p:a", true));
    }

    #[test]
    fn prefix_and_name_never_collide() {
        let a = Prefix::new("a").unwrap();
        assert_eq!("b:c".into_key_in(&a).unwrap().as_str(), "a:b:c");
        assert_eq!("b:c".into_key_in(&a).unwrap().name(), "b:c");
        assert!(Prefix::new("a:b").is_err());
        assert!(Prefix::new(&"x".repeat(65)).is_err());
        // A key that already has a prefix does not get a second one.
        let once = "n".into_key_in(&a).unwrap();
        assert_eq!((&once).into_key_in(&a).unwrap(), once);
    }
}
