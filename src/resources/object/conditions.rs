//! Whether a store honours the conditions of puts.
//!
//! Some stores that speak the protocol of S3 ignore `If-Match` or `If-None-Match` and answer 200.
//! No answer to a real write shows that: it takes a put that has to fail. [`verify`] tries two of
//! them on an object of its own.

use std::collections::HashMap;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hasher};
use std::sync::LazyLock;

use object_store::path::Path;
use object_store::{Error, ObjectStore, PutMode, PutPayload, UpdateVersion};
use parking_lot::Mutex;

use crate::resources::ResourceError;

/// The object that the puts are tried on, in the directory of the data.
const NAME: &str = ".tenure-conditions";
/// The lowest fence, and no value: a program that reads all objects of a directory can read this
/// one too.
const CONTENT: &[u8] = b"1";

/// A store's answer to a put with a condition that does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeAnswer {
    /// Put all the same.
    Done,
    /// Refused for its condition.
    Refused,
    /// Refused because there is no such object, or no such bucket.
    Missing,
    /// Refused for a reason that will still be there next time: such puts are unknown, or
    /// forbidden.
    Unable,
    /// A failure that says nothing of conditions.
    Failed,
}

impl ProbeAnswer {
    fn of<T>(answer: &Result<T, Error>) -> Self {
        match answer {
            Ok(_) => Self::Done,
            Err(
                Error::AlreadyExists { .. }
                | Error::Precondition { .. }
                | Error::NotModified { .. },
            ) => Self::Refused,
            Err(Error::NotFound { .. }) => Self::Missing,
            Err(
                Error::NotImplemented { .. }
                | Error::NotSupported { .. }
                | Error::PermissionDenied { .. }
                | Error::Unauthenticated { .. },
            ) => Self::Unable,
            Err(_) => Self::Failed,
        }
    }
}

/// Fails if the store ignores conditions; asks it once.
///
/// Costs two puts that fail, and two more if the object of this module is not there yet. A store
/// that can't be asked passes: a program that may only write some names continues as before.
pub(super) async fn verify<E>(
    store: &(impl ObjectStore + ?Sized),
    data: &Path,
) -> Result<(), ResourceError<E>> {
    let identity = StoreIdentity::of(store);
    if identity.is_verified() {
        return Ok(());
    }
    let mut parts: Vec<_> = data.parts().collect();
    parts.pop();
    let probe = Path::from_iter(parts).join(NAME);
    match ask(store, &probe).await {
        ProbeAnswer::Done => Err(ResourceError::ConditionIgnored),
        answer => {
            identity.remember(answer != ProbeAnswer::Failed);
            Ok(())
        }
    }
}

/// Tries puts that must not be done over the object at `probe`; the answer is `Done` if one is.
async fn ask(store: &(impl ObjectStore + ?Sized), probe: &Path) -> ProbeAnswer {
    // The first round may find no object, and leaves one. The second finds it.
    for _ in 0..2 {
        match put(store, probe, PutMode::Update(no_version())).await {
            ProbeAnswer::Refused | ProbeAnswer::Missing => {}
            answer => return answer,
        }
        match put(store, probe, PutMode::Create).await {
            ProbeAnswer::Done => {}
            ProbeAnswer::Missing => return ProbeAnswer::Failed,
            answer => return answer,
        }
    }
    ProbeAnswer::Done
}

async fn put(store: &(impl ObjectStore + ?Sized), probe: &Path, mode: PutMode) -> ProbeAnswer {
    let payload = PutPayload::from_static(CONTENT);
    ProbeAnswer::of(&store.put_opts(probe, payload, mode.into()).await)
}

/// A version that no object has, in the form that S3, Azure (`e_tag`) and Google (`version`)
/// expect.
fn no_version() -> UpdateVersion {
    UpdateVersion {
        e_tag: Some("\"00000000000000000000000000000000\"".to_owned()),
        version: Some("1".to_owned()),
    }
}

/// How many bytes of a store's `Debug` text are hashed. Stores in memory would print all that they
/// hold.
const HASHED_BYTES: usize = 4096;
/// How often a store is probed at most: some have counters in their `Debug` text, and some give no
/// clear answer.
const MOST_CHECKS: u32 = 64;
/// How many stores are remembered. Some programs make a new one for each call.
const MOST_STORES: usize = 1024;

/// The stores that were verified, by address and name.
static VERIFIED: LazyLock<Mutex<HashMap<(usize, String), Verified>>> =
    LazyLock::new(Mutex::default);

#[derive(Default)]
struct Verified {
    /// Of the `Debug` text at that time; `None` if the answer was not clear.
    digest: Option<u64>,
    checks: u32,
}

/// Distinguishes one store from the next.
///
/// A reference has no more than an address, and that is given to another store when this one is
/// dropped. The `Debug` text distinguishes them: that of a cloud's store has its endpoint and
/// bucket.
struct StoreIdentity {
    key: (usize, String),
    digest: u64,
}

impl StoreIdentity {
    fn of(store: &(impl ObjectStore + ?Sized)) -> Self {
        let mut prefix = PrefixHasher {
            hasher: DefaultHasher::new(),
            left: HASHED_BYTES,
        };
        // It ends with an error where the text is longer.
        let _ = write!(prefix, "{store:?}");
        Self {
            key: (
                std::ptr::from_ref(store).cast::<()>().addr(),
                store.to_string(),
            ),
            digest: prefix.hasher.finish(),
        }
    }

    fn is_verified(&self) -> bool {
        let verified = VERIFIED.lock();
        verified
            .get(&self.key)
            .is_some_and(|known| known.digest == Some(self.digest) || known.checks >= MOST_CHECKS)
    }

    /// Remembers that the store was asked, and whether its answer was clear.
    fn remember(self, is_verified: bool) {
        let mut verified = VERIFIED.lock();
        if verified.len() >= MOST_STORES {
            verified.clear();
        }
        let known = verified.entry(self.key).or_default();
        known.digest = is_verified.then_some(self.digest);
        known.checks += 1;
    }
}

/// Hashes the beginning of a text.
struct PrefixHasher {
    hasher: DefaultHasher,
    left: usize,
}

impl Write for PrefixHasher {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let taken = text.len().min(self.left);
        self.hasher.write(&text.as_bytes()[..taken]);
        self.left -= taken;
        if self.left == 0 {
            return Err(fmt::Error);
        }
        Ok(())
    }
}
