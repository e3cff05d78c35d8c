//! `tenure cluster found`: founds a cluster in its store. It needs no running node.

use std::io;
use std::path::PathBuf;

use tenure::node::cluster::{Cluster, File};
#[cfg(feature = "cluster")]
use tenure::secret::files;
#[cfg(feature = "cluster")]
use tenure::server::ClusterOptions;

use crate::shell::connection::failure;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct Args {
    /// The cluster's name, which its members give to both their node and their store
    name: String,

    /// The directory of a `File` store, in place of --store
    #[arg(long, value_name = "DIRECTORY")]
    directory: Option<PathBuf>,

    #[cfg(feature = "cluster")]
    #[command(flatten)]
    store: Store,
}

/// The options have the names and variables of those of `tenure serve`.
#[cfg(feature = "cluster")]
#[derive(clap::Args)]
#[group(skip)]
struct Store {
    /// The store: `etcd://HOST:PORT,HOST:PORT` or `postgres://USER@HOST/DATABASE`
    #[arg(
        id = "store",
        long,
        value_name = "URL",
        env = "TENURE_STORE",
        hide_env_values = true,
        required_unless_present = "directory",
        conflicts_with = "directory"
    )]
    url: Option<String>,

    /// The user as which to log in to the store
    #[arg(
        long = "store-user",
        value_name = "NAME",
        env = "TENURE_STORE_USER",
        hide_env_values = true
    )]
    user: Option<String>,

    /// The password of that user
    #[arg(
        long = "store-password",
        value_name = "PASSWORD",
        env = "TENURE_STORE_PASSWORD",
        hide_env_values = true
    )]
    password: Option<String>,

    /// Read --store-password from this file
    #[arg(
        long = "store-password-file",
        value_name = "FILE",
        env = "TENURE_STORE_PASSWORD_FILE",
        hide_env_values = true,
        conflicts_with = "password"
    )]
    password_file: Option<PathBuf>,

    /// Connect over TLS only, and trust the certificate authorities of this file, in PEM
    #[arg(long = "store-ca", value_name = "FILE", env = "TENURE_STORE_CA")]
    authorities: Option<PathBuf>,

    /// Show the store the client certificate of this file, in PEM
    #[arg(long = "store-cert", value_name = "FILE", env = "TENURE_STORE_CERT", requires_all = ["key", "authorities"])]
    certificate: Option<PathBuf>,

    /// The private key of that certificate, in PEM
    #[arg(
        long = "store-key",
        value_name = "FILE",
        env = "TENURE_STORE_KEY",
        requires = "certificate"
    )]
    key: Option<PathBuf>,
}

pub(super) fn run(args: &Args) -> io::Result<()> {
    #[cfg(feature = "cluster")]
    if let Some(url) = &args.store.url {
        return args.store.found(&args.name, url);
    }
    let directory = args.directory.as_ref().ok_or_else(|| {
        failure("give --directory; for etcd or PostgreSQL, install this program with the feature `cluster`")
    })?;
    let founding = Cluster::found(File::new(directory), &args.name);
    founding.wait().map_err(failure)
}

#[cfg(feature = "cluster")]
impl Store {
    fn found(&self, name: &str, url: &str) -> io::Result<()> {
        // Lock servers escape these characters in the store, and the library does not.
        if name.contains(|character: char| character == '%' || !character.is_ascii_graphic()) {
            return Err(failure(
                "choose a name in ASCII without spaces and `%`, or call `Cluster::found` or `ClusterOptions::found`",
            ));
        }
        let mut cluster = ClusterOptions::new(name, url);
        let file = self.password_file.as_deref();
        let from_file = file.map(files::read_text).transpose()?;
        let from_file = from_file.as_deref().map(tenure::secret::trim_text);
        match (&self.user, self.password.as_deref().or(from_file)) {
            (Some(user), Some(password)) => {
                // A pipe has been read already.
                cluster = match file.filter(|file| self.password.is_none() && file.is_file()) {
                    Some(file) => cluster.store_user_with_password_file(user, file),
                    None => cluster.store_user(user, password),
                };
            }
            (None, None) => {}
            _ => return Err(failure("give both --store-user and --store-password")),
        }
        if let Some(authorities) = &self.authorities {
            cluster = cluster.store_ca(authorities);
        }
        if let (Some(certificate), Some(key)) = (&self.certificate, &self.key) {
            cluster = cluster.store_identity(certificate, key);
        }
        cluster.found().map_err(|error| match error.option() {
            Some(option) if option.starts_with("store") => failure(format!("--{option}: {error}")),
            _ => failure(error),
        })
    }
}

/// Omits all options, which may have passwords.
#[cfg(feature = "cluster")]
impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}
