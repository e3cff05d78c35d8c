//! Gives etcd's client the addresses of `crate::address::lookup`.
//!
//! Its own channel would wait for the name server at each connection. This one differs in nothing
//! else: TLS and HTTP/2 still see the server's name.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::{io, vec};

use etcd_client::{BalancedChannelBuilder, Channel, Error};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use tokio::sync::mpsc;
use tonic::transport::channel::Change;
use tonic::transport::{self, Endpoint, Uri};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt, service_fn};

use crate::address::lookup;
use crate::reservation::remote::LOOKUP_PATIENCE;

/// Builds the channel of a client with one endpoint.
pub(super) struct WithOwnLookup;

impl BalancedChannelBuilder for WithOwnLookup {
    type Error = Error;

    fn balanced_channel(
        self,
        capacity: usize,
    ) -> Result<(Channel, mpsc::Sender<Change<Uri, Endpoint>>), Error> {
        let (sender, mut endpoints) = mpsc::channel(capacity);
        // The client sends its endpoint after this call, and before its first request.
        let channel = Arc::new(LazyLock::new(move || match endpoints.try_recv() {
            Ok(Change::Insert(_, endpoint)) => Some(open(&endpoint)),
            _ => None,
        }));
        let service = service_fn(move |request| {
            let channel = Option::clone(&channel);
            async move {
                let channel = channel.ok_or_else(|| io::Error::other("no endpoint was given"))?;
                channel.oneshot(request).await.map_err(BoxError::from)
            }
        });
        Ok((Channel::Custom(BoxCloneSyncService::new(service)), sender))
    }
}

fn open(endpoint: &Endpoint) -> transport::Channel {
    let mut connector = HttpConnector::new_with_resolver(service_fn(resolve));
    connector.enforce_http(false);
    connector.set_nodelay(endpoint.get_tcp_nodelay());
    connector.set_keepalive(endpoint.get_tcp_keepalive());
    connector.set_connect_timeout(endpoint.get_connect_timeout());
    endpoint.connect_with_connector_lazy(connector)
}

/// The connector puts the endpoint's port in place of 0.
async fn resolve(name: Name) -> io::Result<vec::IntoIter<SocketAddr>> {
    let addresses = lookup::resolve(name.as_str(), 0, LOOKUP_PATIENCE).await?;
    Ok(addresses.into_iter())
}
