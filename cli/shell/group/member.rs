//! The options of a member, which `serve` and `recover` share.

use std::io;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use tenure::node::group::{Group, GroupBuilder, GroupError};
use tenure::node::network::{Network, NetworkError, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure::secret::files;
use tenure::{HashSeed, KeyHash, LockManager};

use crate::serve::exit_as_invalid;
use crate::shell::connection::{self, ADVICE, Credentials, failure};

const DEFAULT_SLOTS: u32 = 1024;
const LIKE_CLIENTS: &str = "Keys and tokens (the same on all members and clients, for good)";

/// The library's names in its errors, and the flags for them.
const FLAGS: [(&str, &str); 6] = [
    ("`Network::bind`", "--bind"),
    ("`election_timeout`", "--election-timeout"),
    ("`epoch_bits`", "--epoch-bits"),
    ("`key_hash`", "--key-hash"),
    ("`peers`", "--peers"),
    ("`tokens_above`", "--tokens-above"),
];

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct Options {
    /// The group's name, which its clients give to `Node::builder`
    name: String,

    /// The member's own directory, on a local disk
    #[arg(long, value_name = "DIRECTORY")]
    directory: PathBuf,

    /// The HOST:PORT at which the other members and the clients call this one
    #[arg(long, value_name = "ADDRESS")]
    address: String,

    /// The addresses of all members. Default: this member alone
    #[arg(long, value_name = "ADDRESS,…")]
    peers: Option<String>,

    #[command(flatten, next_help_heading = "Security (needed beyond loopback)")]
    credentials: Credentials,

    /// How the keys are routed
    #[arg(long, value_name = "KIND", default_value = "hashed", help_heading = LIKE_CLIENTS)]
    routing: RoutingKind,

    /// The number of slots, unless the routing is by ranges. Default: 1024
    #[arg(long, value_name = "NUMBER", help_heading = LIKE_CLIENTS)]
    slots: Option<u32>,

    /// The bits of a token that count the changes of the leader, from 8 to 24. Default: 20
    #[arg(long, value_name = "NUMBER", help_heading = LIKE_CLIENTS)]
    epoch_bits: Option<u32>,

    /// The hash of long names
    #[arg(long, value_name = "HASH", default_value = "siphash", help_heading = LIKE_CLIENTS)]
    key_hash: HashKind,

    /// A file with the number that clients pass to `HashSeed::new`, as 32 hexadecimal digits.
    /// Default: a seed that follows from the name
    #[arg(long, value_name = "FILE", help_heading = LIKE_CLIENTS)]
    hash_seed_file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RoutingKind {
    Hashed,
    Caller,
    Ranges,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum HashKind {
    Siphash,
    Xxh3,
}

impl Options {
    pub(super) fn network(&self) -> io::Result<Network> {
        let security = self.credentials.security()?;
        Ok(Network::new(security.unwrap_or_else(Security::none)))
    }

    pub(super) fn builder(&self) -> io::Result<GroupBuilder> {
        let peers = self.peers.as_deref().filter(|peers| !peers.is_empty());
        let peers = peers.map(|peers| connection::split("--peers", peers));
        let group = Group::builder(self.node()?, &self.directory, &self.address);
        Ok(group.peers(peers.transpose()?.unwrap_or_default()))
    }

    fn node(&self) -> io::Result<NodeBuilder> {
        let slots = self.slots.unwrap_or(DEFAULT_SLOTS);
        let routing = match self.routing {
            RoutingKind::Hashed => Routing::Hashed { slots },
            RoutingKind::Caller => Routing::Caller { slots },
            RoutingKind::Ranges if self.slots.is_none() => Routing::Ranges,
            RoutingKind::Ranges => exit_as_invalid("ranges have no slots: leave --slots out"),
        };
        let mut locks = LockManager::builder().key_hash(match self.key_hash {
            HashKind::Siphash => KeyHash::SipHash,
            HashKind::Xxh3 => KeyHash::Xxh3,
        });
        if let Some(path) = &self.hash_seed_file {
            let seed = read_seed(path);
            locks = locks.hash_seed(seed.map_err(|e| failure(format!("--hash-seed-file: {e}")))?);
        }
        let node = Node::builder(&self.name, routing).locks(locks);
        Ok(self
            .epoch_bits
            .into_iter()
            .fold(node, NodeBuilder::epoch_bits))
    }
}

/// It takes exactly 32 digits, so that no decimal number is read as another one.
fn read_seed(path: &Path) -> io::Result<HashSeed> {
    let text = files::read_text(path)?;
    let digits = tenure::secret::trim_text(&text);
    match u128::from_str_radix(digits, 16) {
        Ok(seed) if digits.len() == 32 => Ok(HashSeed::new(seed)),
        _ => Err(failure(
            "write 32 hexadecimal digits, as from `openssl rand -hex 16`",
        )),
    }
}

/// The error with this command's flags in its advice.
pub(super) fn explain(error: GroupError) -> io::Error {
    match error {
        GroupError::Network(NetworkError::Exposed { address, .. }) => failure(format!(
            "any program that reaches {address} could take and end locks: {ADVICE}"
        )),
        error => {
            let replace = |text: String, (name, flag): (&str, &str)| text.replace(name, flag);
            failure(FLAGS.into_iter().fold(error.to_string(), replace))
        }
    }
}
