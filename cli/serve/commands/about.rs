//! The commands that are about the connection or the server, and not about locks.

use std::sync::atomic::{AtomicU64, Ordering};

use super::arguments::{few, integer, upper};
use super::{Client, Done, Failed, Next, SYNTAX, Server, Transaction, VERSION, table};
use crate::serve::glob;
use crate::serve::resp::Replies;

const DEFAULT_USER: &[u8] = b"default";
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you \
                           sure your configuration is correct?";

impl Server {
    /// The commands that are about the connection or the server.
    pub(super) fn of_connection(
        &self,
        client: &mut Client,
        command: &str,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Done {
        match command {
            "PING" | "ECHO" => match rest {
                [] => replies.simple("PONG"),
                [text] => replies.bulk(text),
                _ => return Err(few(command)),
            },
            "HELLO" => self.hello(client, rest, replies)?,
            "CLIENT" => client_command(client, rest, replies)?,
            "COMMAND" => table::command(rest, replies)?,
            "CONFIG" => self.config_get(&rest[1..], replies),
            "INFO" => replies.verbatim(&sections(&self.info(), rest)),
            "QUIT" => {
                replies.ok();
                return Ok(Next::Close);
            }
            "RESET" => {
                *client = Client {
                    id: client.id,
                    ..Client::new(self)
                };
                replies.is_3 = false;
                replies.simple("RESET");
            }
            "SELECT" => {
                client.db = self.database(rest[0])?;
                replies.ok();
            }
            "AUTH" => {
                let (user, password) = match rest {
                    [_] if self.options.is_open() => return Err(NO_PASSWORD.into()),
                    [password] => (DEFAULT_USER, *password),
                    [user, password] => (*user, *password),
                    _ => return Err(SYNTAX.into()),
                };
                self.authenticate(client, user, password)?;
                replies.ok();
            }
            "MULTI" => {
                client.transaction.begin()?;
                replies.ok();
            }
            "DISCARD" => {
                client.transaction.discard()?;
                replies.ok();
            }
            "UNWATCH" => {
                client.transaction = Transaction::default();
                replies.ok();
            }
            // `CLUSTER`, `ASKING`, `READONLY` and `READWRITE`.
            _ => {
                #[cfg(feature = "cluster")]
                if let Some(cluster) = &self.cluster {
                    match command {
                        "CLUSTER" => super::cluster::command(cluster, rest, replies),
                        _ => replies.ok(),
                    }
                    return Ok(Next::Go);
                }
                return Err("ERR This instance has cluster support disabled".into());
            }
        }
        Ok(Next::Go)
    }

    fn database(&self, word: &[u8]) -> Result<u32, Failed> {
        let number = integer(word)?;
        let why = match u32::try_from(number) {
            Ok(db) if db < self.options.databases => return Ok(db),
            _ if i32::try_from(number).is_err() => {
                "ERR value is out of range, value must between -2147483648 and 2147483647"
            }
            _ if self.mode() == "cluster" => "ERR SELECT is not allowed in cluster mode",
            _ => "ERR DB index is out of range",
        };
        Err(why.into())
    }

    /// The settings that Redis has, too.
    fn config_get(&self, patterns: &[&[u8]], replies: &mut Replies) {
        let mut settings = vec![
            ("databases", self.options.databases.into()),
            ("maxclients", self.options.max_clients),
            ("timeout", self.options.idle_timeout),
        ];
        settings.retain(|(name, _)| {
            patterns
                .iter()
                .any(|it| glob::matches(&it.to_ascii_lowercase(), name.as_bytes()))
        });
        replies.map(settings.len());
        for (name, value) in settings {
            replies.text(name);
            replies.text(&value.to_string());
        }
    }

    fn authenticate(
        &self,
        client: &mut Client,
        user: &[u8],
        password: &[u8],
    ) -> Result<(), Failed> {
        // A client with credentials must notice a server that has lost its own.
        let is_admitted = if self.options.is_open() {
            user == DEFAULT_USER
        } else {
            self.options.admits(user, password)
        };
        if !is_admitted {
            // The name is not logged: it may be a password in the wrong place.
            tracing::warn!(client = client.id, "wrong user or password");
            return Err("WRONGPASS invalid username-password pair or user is disabled.".into());
        }
        client.is_known = true;
        Ok(())
    }

    /// `HELLO [2 | 3 [AUTH user password] [SETNAME name]]`.
    fn hello(
        &self,
        client: &mut Client,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Result<(), Failed> {
        let mut is_3 = replies.is_3;
        if let Some(version) = rest.first() {
            is_3 = match integer(version) {
                Ok(2) => false,
                Ok(3) => true,
                Ok(_) => return Err("NOPROTO unsupported protocol version".into()),
                Err(_) => {
                    return Err("ERR Protocol version is not an integer or out of range".into());
                }
            };
        }
        // Nothing changes unless all of it is right.
        let (mut credentials, mut name) = (None, None);
        let mut words = rest.iter().skip(1);
        while let Some(word) = words.next() {
            let wrong = || {
                let word = String::from_utf8_lossy(word);
                Failed(format!("ERR Syntax error in HELLO option '{word}'"))
            };
            let mut next = || words.next().copied().ok_or_else(wrong);
            match &*upper(word) {
                b"AUTH" => credentials = Some((next()?, next()?)),
                b"SETNAME" => name = Some(client_name(next()?)?),
                _ => return Err(wrong()),
            }
        }
        if let Some((user, password)) = credentials {
            self.authenticate(client, user, password)?;
        }
        if !client.is_known {
            let text = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time";
            return Err(text.into());
        }
        if let Some(name) = name {
            client.name = name;
        }
        replies.is_3 = is_3;
        replies.map(7);
        for (name, value) in [("server", "redis"), ("version", VERSION)] {
            replies.text(name);
            replies.text(value);
        }
        replies.text("proto");
        replies.number(if is_3 { 3 } else { 2 });
        replies.text("id");
        replies.number(client.id.cast_signed());
        for (name, value) in [("mode", self.mode()), ("role", "master")] {
            replies.text(name);
            replies.text(value);
        }
        replies.text("modules");
        replies.array(0);
        Ok(())
    }

    #[cfg(feature = "cluster")]
    fn mode(&self) -> &'static str {
        if self.cluster.is_some() {
            "cluster"
        } else {
            "standalone"
        }
    }

    #[cfg(not(feature = "cluster"))]
    #[expect(clippy::unused_self, reason = "it may be the node of a cluster")]
    fn mode(&self) -> &'static str {
        "standalone"
    }

    /// The locks that have expired, and those that are held.
    pub(in crate::serve) fn expired_and_held(&self) -> (u64, usize) {
        #[cfg(feature = "cluster")]
        if let Some(cluster) = &self.cluster {
            let stats = cluster.here().map(|server| server.store.locks.stats());
            return stats.fold((0, 0), |(expired, held), it| {
                (expired + it.expired, held + it.leases)
            });
        }
        let stats = self.store.locks.stats();
        (stats.expired, stats.leases)
    }

    /// In the form that clients read.
    pub(super) fn info(&self) -> String {
        let (expired, held) = self.expired_and_held();
        let mode = self.mode();
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        format!(
            "# Server\r\nredis_version:{VERSION}\r\ntenure_version:{}\r\nredis_mode:{mode}\r\narch_bits:{}\r\nprocess_id:{}\r\nuptime_in_seconds:{}\r\n\r\n# Clients\r\nconnected_clients:{}\r\nblocked_clients:{}\r\n\r\n# Persistence\r\nloading:0\r\n\r\n# Stats\r\ntotal_commands_processed:{}\r\ntenure_granted:{}\r\ntenure_expired:{}\r\ntenure_quiet:{}\r\ntenure_unconfirmed:{}\r\n\r\n# Replication\r\nrole:master\r\nconnected_slaves:0\r\n\r\n# Cluster\r\ncluster_enabled:{}\r\n\r\n# Keyspace\r\ntenure_locks:{}\r\n",
            env!("CARGO_PKG_VERSION"),
            usize::BITS,
            std::process::id(),
            self.started.elapsed().as_secs(),
            load(&self.clients),
            load(&self.waiting),
            load(&self.commands),
            load(&self.granted),
            expired,
            u8::from(self.store.is_quiet()),
            self.store.unconfirmed_names(),
            u8::from(mode == "cluster"),
            held,
        )
    }
}

fn client_command(
    client: &mut Client,
    rest: &[&[u8]],
    replies: &mut Replies,
) -> Result<(), Failed> {
    match &*upper(rest[0]) {
        b"SETNAME" => {
            client.name = client_name(rest[1])?;
            replies.ok();
        }
        b"GETNAME" if client.name.is_empty() => replies.nil(),
        b"GETNAME" => replies.bulk(&client.name),
        b"ID" => replies.number(client.id.cast_signed()),
        // `SETINFO` names the client's library, which changes nothing here.
        _ => replies.ok(),
    }
    Ok(())
}

fn client_name(word: &[u8]) -> Result<Vec<u8>, Failed> {
    if !word.iter().all(u8::is_ascii_graphic) {
        return Err(
            "ERR Client names cannot contain spaces, newlines or special characters.".into(),
        );
    }
    Ok(word.to_vec())
}

/// The sections of `INFO` that were asked for.
fn sections(info: &str, asked: &[&[u8]]) -> String {
    let is_asked = |title: &str| {
        asked
            .iter()
            .any(|it| it.eq_ignore_ascii_case(title.as_bytes()))
    };
    if asked.is_empty() || ["all", "default", "everything"].into_iter().any(is_asked) {
        return info.to_owned();
    }
    let chosen = info
        .split("# ")
        .filter(|section| section.lines().next().is_some_and(is_asked));
    let chosen: Vec<_> = chosen
        .map(|section| format!("# {}\r\n", section.trim_end()))
        .collect();
    chosen.join("\r\n")
}
