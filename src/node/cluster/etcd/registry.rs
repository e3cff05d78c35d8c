//! The requests of a registry to etcd. A name is a whole key, and each request is one transaction.

use etcd_client::{
    Compare, CompareOp, DeleteOptions, GetOptions, KvClient, Txn, TxnOp, TxnOpResponse,
};

use crate::node::cluster::registry::{self, Attempt, Handle, Request, Values};
use crate::reservation::remote::etcd::Connection;
use crate::reservation::remote::retry::Reconnect;

impl registry::Connection for Connection {
    fn reconnect(&mut self) -> &mut dyn Reconnect {
        self
    }

    fn handle(&mut self) -> Attempt<'_, Box<dyn Handle>> {
        Box::pin(async { Ok(Box::new(self.kv().await?) as Box<dyn Handle>) })
    }
}

impl Handle for KvClient {
    fn send(mut self: Box<Self>, request: Request<'_>) -> Attempt<'_, Values> {
        Box::pin(async move {
            let mut values = Values::new();
            for answer in self.txn(transaction(request)).await?.op_responses() {
                if let TxnOpResponse::Get(mut found) = answer {
                    values.extend(found.take_kvs().into_iter().map(|stored| {
                        let (name, value) = stored.into_key_value();
                        (String::from_utf8_lossy(&name).into_owned(), value)
                    }));
                }
            }
            Ok(values)
        })
    }
}

fn transaction(request: Request<'_>) -> Txn {
    match request {
        Request::Get(names) => {
            let reads = names.iter().map(|name| TxnOp::get(name.as_str(), None));
            Txn::new().and_then(reads.collect::<Vec<_>>())
        }
        Request::List(prefix) => {
            Txn::new().and_then([TxnOp::get(prefix, Some(GetOptions::new().with_prefix()))])
        }
        Request::Swap {
            name,
            old,
            new,
            other,
        } => {
            let condition = match old {
                Some(old) => Compare::value(name, CompareOp::Equal, old),
                None => Compare::create_revision(name, CompareOp::Equal, 0),
            };
            let mut steps = vec![TxnOp::put(name, new, None), TxnOp::get(name, None)];
            steps.extend(other.map(|(name, value)| TxnOp::put(name, value, None)));
            Txn::new().when([condition]).and_then(steps)
        }
        Request::Remove { first, end } => Txn::new().and_then([TxnOp::delete(
            first,
            Some(DeleteOptions::new().with_range(end)),
        )]),
    }
}
