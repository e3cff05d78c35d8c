//! Carries the bytes between a client's locks and the nodes. A call may be lost or go to a wrong
//! node: `tenure` repeats it.

use anyhow::Result;
use bytes::Bytes;
use tenure::node::{Forwarded, Node};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::network::{CALL_TIMEOUT, Network};
use crate::protocol::{Call, PATIENCE};

/// Carries the calls of a client from now on.
pub(crate) fn start(client: &Node, network: Network) {
    // A repeat comes from the client's driver thread, which is outside the runtime.
    let runtime = Handle::current();
    client.forward_with(PATIENCE, move |call| {
        runtime.spawn(carry(call, network.clone()));
    });
}

async fn carry(call: Forwarded, network: Network) -> Result<()> {
    let first = call.leader().unwrap_or_else(|| fastrand::u64(..)) as usize % network.nodes();
    let message = Call::Locks(Bytes::copy_from_slice(call.bytes()));
    // If a node is down, the next one knows of its successor sooner than a repeat would come.
    for node in (first..network.nodes()).chain(0..first) {
        if let Ok(answer) = network.call::<Bytes>(node, &message, CALL_TIMEOUT).await {
            call.answer(&answer)?;
            break;
        }
    }
    Ok(())
}

/// A node's answer to such a call. It may wait for a lock, or for the log.
pub(crate) async fn answer(node: &Node, call: &[u8]) -> Result<Bytes> {
    let (sender, answer) = oneshot::channel();
    node.receive_with(call, |answer| _ = sender.send(answer))?;
    Ok(answer.await?.into())
}
