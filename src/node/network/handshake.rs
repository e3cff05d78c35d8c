//! The dialer's side of a handshake. `inbound.rs` has the listener's.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::address;
use super::connection::{FramedConnection, in_time};
use super::control::{self, ControlFrame, HelloRefusal, ListenerNews, Welcome};
use super::error::NetworkError;
use super::queue::LONGEST_FRAME;
use super::security::Security;
use crate::address::lookup;

/// A connection whose listener has let this node in.
pub(super) struct Greeted {
    pub(super) connection: FramedConnection,
    pub(super) welcome: Welcome,
    pub(super) news: Arc<ListenerNews>,
}

impl Greeted {
    /// Connects, and shakes hands. `attempt` counts the tries for that address.
    pub(super) async fn open(
        security: &Security,
        address: &str,
        label: &str,
        attempt: u32,
    ) -> Result<Self, NetworkError> {
        let opened = look_up_and_shake_hands(security, address, label, attempt).await;
        let address = address.to_owned();
        match opened {
            Ok(Ok(greeted)) if greeted.news.is_closing => Err(closing(&address)),
            Ok(Ok(greeted)) => Ok(greeted),
            Ok(Err(HelloRefusal::Full)) => Err(NetworkError::Full { address }),
            Ok(Err(HelloRefusal::Protocol)) => Err(NetworkError::Protocol { address }),
            Err(cause) if cause.kind() == io::ErrorKind::InvalidData => {
                let cause = Arc::new(cause);
                Err(NetworkError::Refused { address, cause })
            }
            Err(cause) => Err(NetworkError::unreachable(&address, cause)),
        }
    }

    /// Fails unless the listener's node has that fingerprint.
    pub(super) fn check(self, fingerprint: u128, address: &str) -> Result<Self, NetworkError> {
        if self.welcome.fingerprint == fingerprint {
            return Ok(self);
        }
        Err(NetworkError::OtherCluster {
            address: address.to_owned(),
            name: self.welcome.name,
        })
    }
}

pub(super) fn closing(address: &str) -> NetworkError {
    let address = address.to_owned();
    NetworkError::Closed { address }
}

async fn look_up_and_shake_hands(
    security: &Security,
    address: &str,
    label: &str,
    attempt: u32,
) -> io::Result<Result<Greeted, HelloRefusal>> {
    let (host, port) = address::split(address).ok_or(io::ErrorKind::InvalidInput)?;
    // The first lookup of a name may take longer than a handshake.
    lookup::resolve(host, port, Duration::ZERO).await?;
    in_time(shake_hands(security, host, port, label, attempt)).await
}

async fn shake_hands(
    security: &Security,
    host: &str,
    port: u16,
    label: &str,
    attempt: u32,
) -> io::Result<Result<Greeted, HelloRefusal>> {
    let socket = address::connect(host, port, attempt).await?;
    let stream = security.connect(host, socket).await?;
    let mut connection = FramedConnection::new(stream, LONGEST_FRAME);
    connection.send(&control::hello(label)).await?;
    let first = connection.expect().await;
    let welcome = match control::read(&first.map_err(|error| security.explain(error))?) {
        Some(ControlFrame::Welcome(welcome)) => welcome,
        Some(ControlFrame::Refusal(refusal)) => return Ok(Err(refusal)),
        _ => return Ok(Err(HelloRefusal::Protocol)),
    };
    let Some(ControlFrame::News(news)) = control::read(&connection.expect().await?) else {
        return Ok(Err(HelloRefusal::Protocol));
    };
    Ok(Ok(Greeted {
        connection,
        welcome,
        news: Arc::new(news),
    }))
}
