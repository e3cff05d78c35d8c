//! Object stores that ignore conditions, and clients that retry a put whose answer was lost.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use futures_core::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result,
};
use tenure::resources::ResourceError;
use tenure::resources::object::{read, write};

use crate::object::location;
use crate::scenarios::stale;
use crate::token;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// Every put is done, whatever its condition.
    IgnoresConditions,
    /// `If-None-Match` is kept, and `If-Match` is not.
    IgnoresIfMatch,
    /// The first answer to a put is lost: the client retries it, and is refused because of itself.
    RetriesPuts,
    /// The same, and a later holder writes in between.
    RetriesPutsLate,
    /// The same, with a later holder whose program leaves no attributes.
    RetriesPutsLateWithoutAttributes,
    /// The answer to a put is lost, and the client gives up.
    LosesAnswers,
    /// Every condition fails, even if it holds.
    RefusesAll,
}

/// A store in memory with one fault.
struct Faulty {
    fault: Fault,
    inner: Arc<InMemory>,
    /// Puts of the account itself, as they were asked for.
    puts: AtomicU32,
    /// Puts of anything else.
    others: AtomicU32,
}

impl Faulty {
    fn new(fault: Fault) -> Self {
        Self::over(Arc::default(), fault)
    }

    fn over(inner: Arc<InMemory>, fault: Fault) -> Self {
        Self {
            fault,
            inner,
            puts: AtomicU32::new(0),
            others: AtomicU32::new(0),
        }
    }

    async fn content(&self) -> String {
        let object = self.inner.get(&location()).await.unwrap();
        String::from_utf8(object.bytes().await.unwrap().to_vec()).unwrap()
    }
}

impl fmt::Debug for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Like the cloud stores, it prints its configuration and not its content.
        f.debug_struct("Faulty")
            .field("fault", &self.fault)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Faulty")
    }
}

#[async_trait]
impl ObjectStore for Faulty {
    async fn put_opts(
        &self,
        at: &Path,
        payload: PutPayload,
        mut options: PutOptions,
    ) -> Result<PutResult> {
        // Lets the timeout fire if a call loops for ever.
        tokio::task::yield_now().await;
        let is_account = *at == location();
        let counter = if is_account { &self.puts } else { &self.others };
        let first = counter.fetch_add(1, Ordering::SeqCst) == 0 && is_account;
        match (self.fault, &options.mode) {
            (Fault::IgnoresConditions, _) | (Fault::IgnoresIfMatch, PutMode::Update(_)) => {
                options.mode = PutMode::Overwrite;
            }
            (Fault::RefusesAll, PutMode::Update(_)) => {
                return Err(Error::Precondition {
                    path: at.to_string(),
                    source: "it says so".into(),
                });
            }
            (
                Fault::RetriesPuts
                | Fault::RetriesPutsLate
                | Fault::RetriesPutsLateWithoutAttributes,
                _,
            ) if first => {
                let (payload, options) = (payload.clone(), options.clone());
                self.inner.put_opts(at, payload, options).await?;
                match self.fault {
                    Fault::RetriesPutsLate => {
                        assert!(read(&*self.inner, at, token(35)).await.is_ok());
                        assert!(write(&*self.inner, at, token(35), b"later").await.is_ok());
                    }
                    Fault::RetriesPutsLateWithoutAttributes => {
                        self.inner.put(at, "35\nlater".into()).await?;
                    }
                    _ => {}
                }
            }
            (Fault::LosesAnswers, _) if first => {
                self.inner.put_opts(at, payload, options).await?;
                return Err(Error::Generic {
                    store: "Faulty",
                    source: "no answer".into(),
                });
            }
            _ => {}
        }
        self.inner.put_opts(at, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(at, options).await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(at, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

/// Writes with token 33, past the fault.
async fn write_earlier(store: &InMemory) {
    write(store, &location(), token(33), b"100").await.unwrap();
}

fn run<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let timeout = std::time::Duration::from_secs(30);
    runtime
        .block_on(async { tokio::time::timeout(timeout, work).await })
        .expect("an answer; the call goes round for ever")
}

#[test]
fn a_store_that_ignores_conditions_is_refused_and_its_data_left_alone() {
    for fault in [Fault::IgnoresConditions, Fault::IgnoresIfMatch] {
        run(async {
            // Another handle of the same data wrote before.
            let inner = Arc::<InMemory>::default();
            write_earlier(&inner).await;
            let store = Faulty::over(inner, fault);
            for error in [
                write(&store, &location(), token(34), b"125")
                    .await
                    .unwrap_err(),
                read(&store, &location(), token(34)).await.unwrap_err(),
            ] {
                assert_eq!(error.stale(), None);
                assert!(error.to_string().contains("If-Match"), "{error}");
            }
            assert_eq!(store.content().await, "33\n100");
        });
    }
}

#[test]
fn a_store_is_asked_once_whether_it_keeps_to_conditions() {
    run(async {
        let store = Faulty::new(Fault::None);
        for token_of_holder in 1..=20 {
            let value = token_of_holder.to_string();
            let holder = token(token_of_holder);
            write(&store, &location(), holder, value.as_bytes())
                .await
                .unwrap();
        }
        assert_eq!(store.puts.load(Ordering::SeqCst), 20);
        let others = store.others.load(Ordering::SeqCst);
        assert!((1..=4).contains(&others), "{others}");
    });
}

/// Nor is it called stale when a later holder has written since.
#[test]
fn a_write_whose_answer_was_lost_is_found_and_not_done_again() {
    for (fault, begun, content) in [
        (Fault::RetriesPuts, false, "34\n125"),
        (Fault::RetriesPuts, true, "34\n125"),
        (Fault::LosesAnswers, true, "34\n125"),
        (Fault::RetriesPutsLate, false, "35\nlater"),
        (Fault::RetriesPutsLate, true, "35\nlater"),
    ] {
        run(async {
            let store = Faulty::new(fault);
            if begun {
                write_earlier(&store.inner).await;
            }
            write(&store, &location(), token(34), b"125").await.unwrap();
            assert_eq!(store.content().await, content);
            assert_eq!(store.puts.load(Ordering::SeqCst), 1);
        });
    }
}

#[test]
fn a_write_that_may_have_landed_is_called_neither_stale_nor_done() {
    run(async {
        let store = Faulty::new(Fault::RetriesPutsLateWithoutAttributes);
        let unknown = write(&store, &location(), token(34), b"125").await;
        let unknown = unknown.unwrap_err();
        assert_eq!(unknown.stale(), None);
        assert!(unknown.to_string().contains("35"), "{unknown}");
        // From here on there is no doubt.
        let late = write(&store, &location(), token(34), b"125").await;
        assert_eq!(stale(late).unwrap_err().highest, token(35));
        assert_eq!(store.content().await, "35\nlater");
    });
}

#[test]
fn a_store_that_refuses_every_condition_is_an_error_and_not_asked_for_ever() {
    run(async {
        let store = Faulty::new(Fault::RefusesAll);
        write(&store, &location(), token(34), b"100").await.unwrap();
        let error = write(&store, &location(), token(34), b"125").await;
        let error = error.unwrap_err();
        assert!(
            matches!(error, ResourceError::Failed(Error::Precondition { .. })),
            "{error:?}"
        );
    });
}

/// Tasks of a multi-threaded runtime need that.
#[test]
fn calls_can_move_between_threads() {
    fn moves(_: impl Future + Send) {}
    let (store, at) = (Faulty::new(Fault::None), location());
    moves(write(&store, &at, token(34), b"125"));
    moves(read(&store, &at, token(34)));
    let dynamic: &dyn ObjectStore = &store;
    moves(write(dynamic, &at, token(34), b"125"));
}

/// The content has the released format. Only the writer itself needs the attributes.
#[test]
fn objects_without_attributes_are_read_and_written_as_ever() {
    run(async {
        let store = InMemory::new();
        store.put(&location(), "33\n100".into()).await.unwrap();
        let seen = read(&store, &location(), token(34)).await.unwrap();
        assert_eq!(seen.unwrap(), b"100");
        write(&store, &location(), token(34), b"125").await.unwrap();
        let object = store.get(&location()).await.unwrap();
        assert_eq!(object.bytes().await.unwrap(), "34\n125");
    });
}
