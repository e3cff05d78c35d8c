//! Calls over TCP. A connection carries one call at a time; a message follows its length.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(crate) async fn send(&mut self, message: &impl Serialize) -> Result<()> {
        let mut bytes = vec![0; 4];
        postcard::to_extend(message, &mut bytes)?;
        let length = u32::try_from(bytes.len() - 4)?;
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        Ok(self.0.write_all(&bytes).await?)
    }

    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let length = self.0.read_u32().await?;
        // Memory is taken only for bytes that arrive.
        let mut bytes = Vec::with_capacity(length.min(1 << 16) as usize);
        (&mut self.0)
            .take(length.into())
            .read_to_end(&mut bytes)
            .await?;
        Ok(postcard::from_bytes(&bytes)?)
    }
}

/// Calls the nodes by their numbers, and connects when it has to. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Network(Arc<[Link]>);

struct Link {
    address: SocketAddr,
    idle: Mutex<Vec<Connection>>,
}

impl Network {
    pub(crate) fn new(addresses: &[SocketAddr]) -> Self {
        let link = |&address| Link {
            address,
            idle: Mutex::default(),
        };
        Self(addresses.iter().map(link).collect())
    }

    pub(crate) fn nodes(&self) -> usize {
        self.0.len()
    }

    /// A call that fails or is cancelled closes its connection.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        node: usize,
        call: &impl Serialize,
        limit: Duration,
    ) -> Result<T> {
        let link = self.0.get(node).context("no such node")?;
        let answer = timeout(limit, link.call(call)).await?;
        // The node has probably stopped, and then its other connections are dead too.
        answer.inspect_err(|_| link.idle.lock().clear())
    }

    /// Sends the call to each node in the background. It may be lost.
    pub(crate) fn broadcast(&self, call: impl Serialize + Send + Sync + 'static) {
        let network = self.clone();
        tokio::spawn(async move {
            let send = |node| network.call::<()>(node, &call, CALL_TIMEOUT);
            join_all((0..network.nodes()).map(send)).await;
        });
    }
}

impl Link {
    async fn call<T: DeserializeOwned>(&self, call: &impl Serialize) -> Result<T> {
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => Connection::new(TcpStream::connect(self.address).await?)?,
        };
        connection.send(call).await?;
        let answer = connection.receive().await?;
        self.idle.lock().push(connection);
        Ok(answer)
    }
}
