//! The directory of the locks, and the names of the files in it.

use std::{
    env, fs, io,
    path::{Component, Path, PathBuf, Prefix, absolute},
};

use super::files::io_error;
use crate::{
    config::LocalConfig,
    error::LocalError,
    layout::{file_name, key_of},
};

/// Begins the name of each file of a key, so that no name is that of a device, such as `nul.lock`.
const NAME_PREFIX: &str = "_";
/// Stands for `:`, which would name a stream of another file. [`file_name`] never returns this character.
const COLON_SUBSTITUTE: &str = "#";

/// The part that the names of all files of one key have in common. The format is frozen.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Name(String);

impl Name {
    pub(super) fn of(key: &str) -> Self {
        Name(format!("{NAME_PREFIX}{}", file_name(key).replace(':', COLON_SUBSTITUTE)))
    }

    /// Returns the key that this name encodes, or `None` if the name is truncated.
    pub(super) fn key(&self) -> Option<String> {
        key_of(&self.0.strip_prefix(NAME_PREFIX)?.replace(COLON_SUBSTITUTE, ":"))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Directory {
    path: PathBuf,
}

impl Directory {
    /// Creates the directory if necessary.
    pub(super) fn open(config: &LocalConfig) -> Result<Self, LocalError> {
        let path = config.directory.clone().map_or_else(default_path, Ok)?;
        // The locks must stay in this directory if the process changes its working directory.
        let path = absolute(&path).map_err(io_error("use", &path))?;
        if !config.network {
            check_local(&path)?;
        }
        if path.is_file() {
            return Err(LocalError::NotADirectory { path, hint: "" });
        }
        fs::create_dir_all(&path).map_err(io_error("create the directory", &path))?;
        if !config.network {
            // A drive letter or a link may lead to a share, too.
            check_local(&path.canonicalize().map_err(io_error("find the file system of", &path))?)?;
        }
        Ok(Directory { path })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn file(&self, name: &Name, ending: &str) -> PathBuf {
        self.path.join(format!("{}.{ending}", name.0))
    }

    /// Returns the names of the keys that have a file with this ending.
    pub(super) fn names(&self, ending: &str) -> Result<impl Iterator<Item = Name> + use<>, LocalError> {
        let ending = format!(".{ending}");
        let entries = fs::read_dir(&self.path).map_err(io_error("list", &self.path))?;
        let files = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let files_of_keys = files.filter(|file| file.starts_with(NAME_PREFIX));
        Ok(files_of_keys.filter_map(move |file| Some(Name(file.strip_suffix(&ending)?.to_owned()))))
    }
}

/// Returns `%LOCALAPPDATA%\tasklock`. The temporary directory is unsuitable, because it can differ between the logins
/// of one user.
fn default_path() -> Result<PathBuf, LocalError> {
    let Some(data) = env::var_os("LOCALAPPDATA").map(PathBuf::from).filter(|path| path.is_absolute()) else {
        let advice = "the variable is not an absolute path; set it, or name a directory, as in `file:///C:/locks`";
        let source = io::Error::new(io::ErrorKind::NotFound, advice);
        return Err(LocalError::Io { what: "use", path: "%LOCALAPPDATA%".into(), source });
    };
    Ok(data.join("tasklock"))
}

fn check_local(path: &Path) -> Result<(), LocalError> {
    match path.components().next() {
        Some(Component::Prefix(prefix)) if matches!(prefix.kind(), Prefix::UNC(..) | Prefix::VerbatimUNC(..)) => {
            Err(LocalError::Network { path: path.to_owned(), kind: "a network share".to_owned() })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Frozen: if the names change, processes of two versions can hold one lock at the same time.
    #[test]
    fn format() {
        for (key, name) in [
            ("tasklock:team:acme", "_tasklock#team#acme"),
            ("tasklock#team", "_tasklock%23team"),
            ("nul", "_nul"),
            ("end.", "_end."),
            (r"..\A", "_..%5c%41"),
        ] {
            assert_eq!(Name::of(key).0, name);
            assert_eq!(Name::of(key).key().as_deref(), Some(key));
        }
        assert_eq!(Name::of(&":".repeat(120)).0, format!("_{}", "#".repeat(120)));
        assert_eq!(Name::of(&":".repeat(121)).key(), None);
    }

    #[test]
    fn only_a_share_is_on_the_network() {
        for share in [r"\\server\share\locks", "//server/share/locks", r"\\?\UNC\server\share\locks"] {
            assert!(check_local(Path::new(share)).is_err(), "{share}");
        }
        for local in [r"C:\locks", r"\\?\C:\locks"] {
            assert!(check_local(Path::new(local)).is_ok(), "{local}");
        }
    }
}
