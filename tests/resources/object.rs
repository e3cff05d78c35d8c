//! Object stores: in memory, with a conditional put, and on local files, without.

use std::sync::Arc;
use std::time::Duration;

use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{
    Attribute, Attributes, Error, ObjectStore, ObjectStoreExt, PutOptions, PutPayload,
};
use tempfile::TempDir;
use tenure::resources::ResourceError;
use tenure::resources::object::{local, read, write};
use tenure::{FencingToken, StaleToken};
use tokio::runtime::Runtime;

use crate::scenarios::{Access, Number, number, resource_tests, stale};
use crate::token;

pub(crate) fn location() -> Path {
    Path::from("accounts/7")
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
}

#[derive(Clone)]
enum Store {
    Memory(Arc<InMemory>),
    Local {
        files: Arc<LocalFileSystem>,
        /// Keeps the directory until the last writer is dropped.
        _directory: Arc<TempDir>,
    },
}

impl Store {
    fn memory() -> Self {
        Self::Memory(Arc::default())
    }

    fn local() -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("accounts")).unwrap();
        let files = LocalFileSystem::new_with_prefix(directory.path()).unwrap();
        Self::Local {
            files: Arc::new(files),
            _directory: Arc::new(directory),
        }
    }

    fn plain(&self) -> &dyn ObjectStore {
        match self {
            Self::Memory(store) => &**store,
            Self::Local { files, .. } => &**files,
        }
    }

    async fn read(&self, token: FencingToken) -> Result<Option<Vec<u8>>, ResourceError<Error>> {
        match self {
            Self::Memory(store) => read(&**store, &location(), token).await,
            Self::Local { files, .. } => local::read(files, &location(), token).await,
        }
    }

    async fn write(&self, token: FencingToken, value: &[u8]) -> Result<(), ResourceError<Error>> {
        match self {
            Self::Memory(store) => write(&**store, &location(), token, value).await,
            Self::Local { files, .. } => local::write(files, &location(), token, value).await,
        }
    }
}

struct Writer {
    store: Store,
    runtime: Runtime,
}

fn begin(store: fn() -> Store) -> impl Fn(Access) -> Box<dyn Fn() -> Writer + Sync> {
    move |_| {
        let store = std::sync::Mutex::new(store());
        Box::new(move || Writer {
            store: store.lock().unwrap().clone(),
            runtime: runtime(),
        })
    }
}

impl Number for Writer {
    fn read(&mut self, access: Access, token: FencingToken) -> Result<u64, StaleToken> {
        self.runtime.block_on(async {
            match access {
                Access::Fenced => stale(self.store.read(token).await).map(number),
                Access::Unfenced => match self.store.plain().get(&location()).await {
                    Ok(object) => Ok(number(object.bytes().await.ok())),
                    Err(Error::NotFound { .. }) => Ok(0),
                    Err(error) => panic!("{error}"),
                },
            }
        })
    }

    fn write(&mut self, access: Access, token: FencingToken, new: u64) -> Result<(), StaleToken> {
        let text = new.to_string();
        self.runtime.block_on(async {
            match access {
                Access::Fenced => stale(self.store.write(token, text.as_bytes()).await),
                Access::Unfenced => {
                    let payload = PutPayload::from(text);
                    self.store.plain().put(&location(), payload).await.unwrap();
                    Ok(())
                }
            }
        })
    }
}

resource_tests!(with_a_conditional_put, begin(Store::memory));

resource_tests!(on_local_files, begin(Store::local));

#[test]
fn an_object_that_holds_no_token_is_left_as_it_is() {
    for store in [Store::memory(), Store::local()] {
        runtime().block_on(async {
            let plain = store.plain();
            plain.put(&location(), "{}".into()).await.unwrap();
            let error = store.write(token(34), b"1").await.unwrap_err();
            assert_eq!(error.stale(), None);
            assert!(error.to_string().contains("accounts/7"), "{error}");
            let kept = plain.get(&location()).await.unwrap().bytes().await.unwrap();
            assert_eq!(kept, "{}");
        });
    }
}

/// Each put is delayed, so that another write fits between the comparison and the put.
#[test]
fn a_write_between_the_comparison_and_the_put_is_not_overwritten() {
    let (early, late) = (token(33), token(34));
    let config = ThrottleConfig {
        wait_put_per_call: Duration::from_millis(300),
        ..ThrottleConfig::default()
    };
    for begun in [None, Some(&b"100"[..])] {
        let store = Arc::new(InMemory::new());
        let slow = ThrottledStore::new(Arc::clone(&store), config);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        runtime.block_on(async {
            if let Some(begun) = begun {
                write(&*store, &location(), early, begun).await.unwrap();
            }
            let location = location();
            let late_write = write(&slow, &location, early, b"110");
            let between = async {
                // By now the other one has compared.
                tokio::time::sleep(Duration::from_millis(100)).await;
                write(&*store, &location, late, b"125").await.unwrap();
            };
            let (refused, ()) = tokio::join!(late_write, between);
            let refused = stale(refused).expect_err("accepted (I6)");
            assert_eq!((refused.presented, refused.highest), (early, late));
            let kept = read(&*store, &location, late).await.unwrap();
            assert_eq!(kept.unwrap(), b"125");

            // A read is no different: it must not put the old value back.
            let slow_read = read(&slow, &location, token(35));
            let between = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                write(&*store, &location, late, b"126").await.unwrap();
            };
            let (seen, ()) = tokio::join!(slow_read, between);
            assert_eq!(seen.unwrap().unwrap(), b"126");
            let again = write(&*store, &location, late, b"127").await;
            assert_eq!(stale(again).unwrap_err().highest, token(35));
        });
    }
}

/// Checks the documented behaviour of that store, which a new version of it may change.
#[test]
fn local_files_have_no_conditional_put_and_their_helpers_are_not_listed() {
    let store = Store::local();
    let Store::Local { files, .. } = &store else {
        unreachable!()
    };
    runtime().block_on(async {
        assert_eq!(store.read(token(34)).await.unwrap(), None);
        store.write(token(34), b"125").await.unwrap();
        let error = write(&**files, &location(), token(34), b"126").await;
        assert!(
            matches!(
                error,
                Err(ResourceError::Failed(Error::NotImplemented { .. }))
            ),
            "{error:?}"
        );
        let listed = files
            .list_with_delimiter(Some(&Path::from("accounts")))
            .await
            .unwrap();
        let names: Vec<_> = listed
            .objects
            .into_iter()
            .map(|object| object.location)
            .collect();
        assert_eq!(names, [location()]);
        let content = files.get(&location()).await.unwrap().bytes().await.unwrap();
        assert_eq!(content, "34\n125");
    });
}

/// Many writes under one token at once: none may undo another's comparison, and the last lower one
/// is refused.
#[test]
fn writers_of_one_token_wait_for_each_other_and_never_for_ever() {
    let store = Store::memory();
    let writers: Vec<_> = (0..4)
        .map(|_| {
            let store = store.clone();
            std::thread::spawn(move || {
                runtime().block_on(async {
                    for value in 0..500_u32 {
                        let value = value.to_string();
                        store.write(token(34), value.as_bytes()).await.unwrap();
                    }
                });
            })
        })
        .collect();
    for writer in writers {
        writer.join().unwrap();
    }
    runtime().block_on(async {
        assert_eq!(store.read(token(34)).await.unwrap().unwrap(), b"499");
        assert!(stale(store.write(token(33), b"late").await).is_err());
    });
}

/// Browsers and other programs rely on them.
#[test]
fn the_other_attributes_of_an_object_stay() {
    runtime().block_on(async {
        let (store, location) = (InMemory::new(), location());
        assert_eq!(read(&store, &location, token(1)).await.unwrap(), None);
        let options = PutOptions {
            attributes: Attributes::from_iter([(Attribute::ContentType, "application/json")]),
            ..PutOptions::default()
        };
        let content = PutPayload::from_static(b"1\n{}");
        store.put_opts(&location, content, options).await.unwrap();
        read(&store, &location, token(2)).await.unwrap();
        write(&store, &location, token(3), b"[]").await.unwrap();
        let found = store.get(&location).await.unwrap();
        let kind = found.attributes.get(&Attribute::ContentType);
        assert_eq!(kind.map(AsRef::as_ref), Some("application/json"));
    });
}
