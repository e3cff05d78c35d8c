//! A fence that is stored with the data, in an object store.

use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tenure::resources::object;

use crate::{bytes, token};

#[test]
fn a_fenced_object_is_read_and_refuses_stale_tokens() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(async {
        let (store, path) = (InMemory::new(), Path::from("account/7"));
        store
            .put(&path, bytes("format-1/object").into())
            .await
            .unwrap();
        let store: &dyn ObjectStore = &store;
        let stale = object::write(store, &path, token(33), b"110")
            .await
            .unwrap_err();
        assert_eq!(stale.stale().unwrap().highest, token(34));
        let value = object::read(store, &path, token(34)).await.unwrap();
        assert_eq!(value.as_deref(), Some(&b"125"[..]));
        object::write(store, &path, token(35), b"135")
            .await
            .unwrap();
    });
}
