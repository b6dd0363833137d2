//! The connection settings of a host and its users: where the daemons are, and a client's
//! credentials. docs/reference/client-toml.md specifies their sources and their order.

mod damage;
mod error;
mod file;
pub mod host_file;
#[cfg(test)]
mod tests;

use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::connect::address::Server;
use crate::names;
use crate::text::{decoded, unquoted};
pub use damage::DamagedFile;
use distrilock_protocol::v1::Token;
pub use error::ConfigError;
use file::Settings;

/// The user's file, in the user's directory of configurations.
const OF_USER: &str = "distrilock/client.toml";

/// A longer file is neither a `client.toml` nor a token.
const BYTES_MAX: u64 = 64 * 1024;

impl Server {
    /// The servers to use when none is named: those in `$DISTRILOCK_SERVER`, separated by commas;
    /// otherwise those that `~/.config/distrilock/client.toml` or `/etc/distrilock/client.toml`
    /// names; otherwise the local socket `/run/distrilock/distrilock.sock`, or that of a daemon
    /// that this user has started by hand, if this process can connect to it; otherwise TCP at
    /// 127.0.0.1:40800. The files can also name this client's credentials, which
    /// [`Builder::defaults`](crate::Builder::defaults) uses.
    ///
    /// If it falls back to this host's daemon, it warns on standard error, once in each process, if
    /// it may not look into `/etc/distrilock`, or if a `client.toml` is empty, is a link to
    /// nothing, or names a certificate.
    ///
    /// # Errors
    /// If the variable or a file has a mistake.
    ///
    /// ```
    /// use distrilock_client::Server;
    ///
    /// assert!(!Server::defaults()?.is_empty());
    /// # Ok::<(), distrilock_client::ConfigError>(())
    /// ```
    pub fn defaults() -> Result<Vec<Self>, ConfigError> {
        if let Some(servers) = Self::configured()? {
            return Ok(servers);
        }
        host_file::warn_if_hidden();
        damage::warn(&Sources::of_this_process().damaged_files());
        Ok(vec![Self::of_this_host()])
    }

    /// The servers that the variable or a file names, without the fallback to this host's daemon.
    ///
    /// # Errors
    /// If the variable or a file has a mistake.
    #[doc(hidden)]
    pub fn configured() -> Result<Option<Vec<Self>>, ConfigError> {
        Sources::of_this_process().servers()
    }
}

impl DamagedFile {
    /// Those of this user and this host. There are none if a variable or a file names a server, or
    /// has a mistake, since no client then falls back to this host's daemon.
    #[must_use]
    pub fn all() -> Vec<Self> {
        Sources::of_this_process().damaged_files()
    }
}

/// Where settings come from. Tests supply an environment and a host file of their own.
pub(crate) struct Sources<'a> {
    environment: &'a dyn Fn(&str) -> Option<OsString>,
    of_host: &'a Path,
}

impl Sources<'_> {
    pub(crate) fn of_this_process() -> Self {
        Self { environment: &|name| env::var_os(name), of_host: Path::new(host_file::PATH) }
    }

    fn servers(&self) -> Result<Option<Vec<Server>>, ConfigError> {
        match self.text("DISTRILOCK_SERVER") {
            Some(text) => Ok(Some(file::servers_in(&text)?)),
            None => Ok(self.settings()?.servers),
        }
    }

    /// Merges the sources. For each setting, a variable wins over the user's file, and that over
    /// the host's file.
    pub(crate) fn settings(&self) -> Result<Settings, ConfigError> {
        let of_user = match self.of_user() {
            Some(path) => self.read(&path)?,
            None => Settings::default(),
        };
        let of_variables = Settings {
            // `Self::servers` reads `DISTRILOCK_SERVER` by itself.
            servers: None,
            ca: self.path("DISTRILOCK_CA"),
            own: file::with_key(self.path("DISTRILOCK_CERT"), self.path("DISTRILOCK_KEY")),
            token_file: self.path("DISTRILOCK_TOKEN_FILE"),
            // This setting has no variable.
            silence_max: None,
        };
        Ok(of_variables.or(of_user).or(self.read(self.of_host)?))
    }

    /// The path of the user's file. A variable with a relative directory is ignored.
    fn of_user(&self) -> Option<PathBuf> {
        let absolute = |variable| self.path(variable).filter(|path| path.is_absolute());
        let directory = match absolute("XDG_CONFIG_HOME") {
            Some(directory) => directory,
            None => absolute("HOME")?.join(".config"),
        };
        Some(directory.join(OF_USER))
    }

    fn damaged_files(&self) -> Vec<DamagedFile> {
        if !matches!(self.servers(), Ok(None)) {
            return Vec::new();
        }
        let paths = self.of_user().into_iter().chain([self.of_host.to_owned()]);
        paths.filter_map(|path| self.damage_of(path)).collect()
    }

    fn damage_of(&self, path: PathBuf) -> Option<DamagedFile> {
        let sign = match fs::metadata(&path) {
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied && path.is_symlink() => {
                "is a link to nothing"
            }
            Err(_) => return None,
            Ok(found) if found.len() == 0 => "is empty",
            Ok(_) => {
                // This host's daemon is asked without TLS, so certificates are meant for another
                // one. A token may well be meant for this one.
                let settings = self.read(&path).ok()?;
                if settings.ca.is_none() && settings.own.is_none() {
                    return None;
                }
                "names a certificate but no server"
            }
        };
        Some(DamagedFile { path, sign })
    }

    /// The token of the variable, or of the file that the settings name.
    pub(crate) fn token(&self, settings: &Settings) -> Result<Option<Token>, ConfigError> {
        // `distrilock run --fence` may put the fence into `DISTRILOCK_TOKEN` as well as into
        // `DISTRILOCK_FENCE`. A value that is in both is therefore no credential.
        if let Some(text) = self.text("DISTRILOCK_TOKEN")
            && self.text("DISTRILOCK_FENCE").as_ref() != Some(&text)
        {
            return token(&text, Path::new("$DISTRILOCK_TOKEN")).map(Some);
        }
        settings.token_file.as_deref().map(token_in).transpose()
    }

    fn path(&self, variable: &str) -> Option<PathBuf> {
        (self.environment)(variable).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    /// A variable that is not blank. One that is not UTF-8 is converted lossily, so that it does
    /// not count as unset.
    fn text(&self, variable: &str) -> Option<String> {
        let text = (self.environment)(variable)?.to_string_lossy().into_owned();
        if unquoted(&text).is_empty() { None } else { Some(text) }
    }

    /// Reads one `client.toml`. A file that does not exist has no settings.
    fn read(&self, path: &Path) -> Result<Settings, ConfigError> {
        use io::ErrorKind::{InvalidInput, NotADirectory, NotFound, PermissionDenied};
        let text = match fs::metadata(path) {
            // A directory that this user may not search counts as having no file: sudo and cron may
            // keep the HOME of another user. For the host's file, `Server::defaults` warns of that.
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
                return Ok(Settings::default());
            }
            // Opening a FIFO would wait for a writer.
            Ok(found) if !found.is_file() => Err(io::Error::new(InvalidInput, "it is not a file; replace it with one")),
            _ => text_of(path),
        };
        let text = text.map_err(|error| ConfigError::Unreadable { path: path.to_owned(), error })?;
        let directory = path.parent().unwrap_or(Path::new("/"));
        Settings::parse(&text, &|named| self.resolve(named, directory)).map_err(|(line, what)| ConfigError::Wrong {
            path: path.to_owned(),
            line,
            what,
        })
    }

    /// The path that a file in `directory` means, wherever the program is started. If the user has
    /// no home directory, `~/` is an ordinary relative path.
    fn resolve(&self, named: &str, directory: &Path) -> PathBuf {
        if let Some(rest) = named.strip_prefix("~/")
            && let Some(home) = self.path("HOME").or_else(names::own_home)
        {
            // `join` would drop `home` if the rest began with a slash, as in `~//ca.pem`.
            return home.join(rest.trim_start_matches('/'));
        }
        directory.join(named)
    }
}

/// The token in a file, which may be a pipe.
pub(crate) fn token_in(path: &Path) -> Result<Token, ConfigError> {
    token(&text_of(path).map_err(|error| ConfigError::Unreadable { path: path.to_owned(), error })?, path)
}

fn token(text: &str, path: &Path) -> Result<Token, ConfigError> {
    Token::parse(unquoted(text)).ok_or_else(|| ConfigError::Token { path: path.to_owned() })
}

fn text_of(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it has more than {BYTES_MAX} bytes")));
    }
    decoded(bytes)
}
