//! The requests of a registry to etcd. A name is a whole key, and each request is one transaction,
//! or one for each swap.

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, GetOptions, Txn, TxnOp, TxnOpResponse,
};
use tokio::task::JoinSet;

use crate::node::cluster::stores::registry::{
    self, RegistryAttempt, RegistryRequest, RegistrySender, Swap, Values,
};
use crate::reservation::remote::etcd::{Compactor, EtcdConnection, kv};
use crate::reservation::remote::retry::{Fault, Reconnect};

impl registry::RegistryConnection for EtcdConnection {
    fn reconnect(&mut self) -> &mut dyn Reconnect {
        self
    }

    fn handle(&mut self) -> RegistryAttempt<'_, Box<dyn RegistrySender>> {
        Box::pin(async {
            let client = self.client().await?;
            let history = self.history.clone();
            Ok(Box::new(EtcdRegistrySender { client, history }) as Box<dyn RegistrySender>)
        })
    }
}

struct EtcdRegistrySender {
    client: Client,
    history: Compactor,
}

impl RegistrySender for EtcdRegistrySender {
    fn send(self: Box<Self>, request: RegistryRequest<'_>) -> RegistryAttempt<'_, Values> {
        Box::pin(async move {
            if let RegistryRequest::Swap(swaps) = request {
                for swap in swaps {
                    let bytes = swap.new.len() + swap.other.map_or(0, |(_, value)| value.len());
                    self.history.before_write(&self.client, bytes).await?;
                }
            }
            // etcd syncs concurrent transactions together.
            let mut values = Values::new();
            let mut calls = JoinSet::new();
            for transaction in transactions(request) {
                let mut client = kv(&self.client);
                calls.spawn(async move { client.txn(transaction).await });
            }
            while let Some(ended) = calls.join_next().await {
                let response = ended.map_err(|error| Fault::Transient(error.to_string()))??;
                for answer in response.op_responses() {
                    if let TxnOpResponse::Get(mut found) = answer {
                        values.extend(found.take_kvs().into_iter().map(|stored| {
                            let (name, value) = stored.into_key_value();
                            (String::from_utf8_lossy(&name).into_owned(), value)
                        }));
                    }
                }
            }
            Ok(values)
        })
    }
}

fn transactions(request: RegistryRequest<'_>) -> Vec<Txn> {
    let operations = match request {
        RegistryRequest::Get(names) => {
            let reads = names.iter().map(|name| TxnOp::get(name.as_str(), None));
            reads.collect()
        }
        RegistryRequest::List(prefix) => {
            vec![TxnOp::get(prefix, Some(GetOptions::new().with_prefix()))]
        }
        RegistryRequest::Swap(swaps) => return swaps.iter().map(swap).collect(),
        RegistryRequest::Remove { first, end } => vec![TxnOp::delete(
            first,
            Some(DeleteOptions::new().with_range(end)),
        )],
    };
    vec![Txn::new().and_then(operations)]
}

fn swap(swap: &Swap<'_>) -> Txn {
    let name = swap.name;
    let condition = match swap.old {
        Some(old) => Compare::value(name, CompareOp::Equal, old),
        None => Compare::create_revision(name, CompareOp::Equal, 0),
    };
    let mut operations = vec![TxnOp::put(name, swap.new, None), TxnOp::get(name, None)];
    operations.extend(
        swap.other
            .map(|(name, value)| TxnOp::put(name, value, None)),
    );
    Txn::new().when([condition]).and_then(operations)
}
