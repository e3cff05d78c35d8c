//! Object stores: put only over the version that was read.
//!
//! An object's content is that of a file, see [`file`]: a first line with the highest token that it
//! has seen, then the value. It is kept in the content and not in the object's attributes, since
//! some stores have none, and copying tools lose them.
//!
//! This is format 1, which all later versions read.
//!
//! # Why it is safe
//!
//! Each call reads the object with its `ETag` or version, compares its token with the object's, and
//! puts the new content on condition that the object is still the one that was read
//! ([`PutMode::Update`], or [`PutMode::Create`] if there was none). If it is another one, the call
//! begins again: with its comparison too. S3 (`If-Match`), Google Cloud Storage, Azure and the
//! in-memory store can do that.
//!
//! **Some stores that speak S3's protocol ignore `If-Match`** and answer 200, so that a stale
//! writer wins. So the first call that writes to a store tries two puts that must fail, on the
//! object `.tenure-conditions` beside the data. If one of them is done, the answer is
//! [`ConditionIgnored`](super::ResourceError::ConditionIgnored), and the data was not touched. That
//! object stays; its content is `1`. A program that may not write that name continues without the
//! check: allow it, or try the store with other credentials.
//!
//! **A client retries a put if its answer is lost**, and is refused if the first one was done. So
//! writers leave an id in the attribute `tenurewrites` of the object, and look for it after a
//! refusal: a write that was done is `Ok`, and is not done twice. If the ids are missing, because
//! another program has written the object since, the answer can be
//! [`OutcomeUnknown`](super::ResourceError::OutcomeUnknown).
//!
//! # Local files
//!
//! `object_store`'s [`LocalFileSystem`] can't: it answers `PutMode::Update` with `NotImplemented`.
//! Its `PutMode::Create` alone is not enough, with names that count up: deleting an old version
//! makes its name free for a writer that was paused before it. So the module `local` locks the
//! object's file as [`file`] does. The objects that it writes can be read and listed through the
//! store, and its lock and temporary files can't be seen there.
//!
//! [`file`]: super::file
//! [`PutMode::Update`]: https://docs.rs/object_store/latest/object_store/enum.PutMode.html
//! [`PutMode::Create`]: https://docs.rs/object_store/latest/object_store/enum.PutMode.html
//! [`LocalFileSystem`]: https://docs.rs/object_store/latest/object_store/local/struct.LocalFileSystem.html

#[cfg(feature = "object-store")]
pub use self::conditional::{read, write};

#[cfg(feature = "object-store")]
mod conditions;
#[cfg(feature = "object-store")]
mod writes;

#[cfg(feature = "object-store")]
mod conditional {
    use object_store::path::Path;
    use object_store::{
        Attributes, Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload,
        UpdateVersion,
    };

    use super::super::object::conditions::verify;
    use super::super::object::writes::{WriteId, Writes, was_sent_once};
    use super::super::{ResourceError, file};
    use crate::FencingToken;

    /// How often a put is tried that the store refuses for its condition, though the object has not
    /// changed.
    ///
    /// A store may do so for a while if its answers lag behind, and always behind a proxy that
    /// alters `ETag`s.
    const MOST_REFUSALS: u32 = 32;

    /// Reads an object's value under a token: `None` if there is no such object, or it was never
    /// written.
    ///
    /// From then on lower tokens are refused. Costs a get, and a put if the token is new to the
    /// object; both again for each put of another writer that comes in between; and two to four
    /// small puts, once for each store, to check that it honours conditions. Cancelled, it may or
    /// may not have raised the fence, which does not harm the holder of a live lease.
    ///
    /// # Errors
    ///
    /// [`Stale`](ResourceError::Stale) if a higher token was seen;
    /// [`ConditionIgnored`](ResourceError::ConditionIgnored) if the store ignores the conditions of
    /// puts; [`Failed`](ResourceError::Failed) for every other error of the store, and for an
    /// object that does not begin with a token: it is left as it was.
    ///
    /// ```
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// use object_store::{memory::InMemory, path::Path};
    /// use tenure::FencingToken;
    /// use tenure::resources::object;
    ///
    /// let (store, account) = (InMemory::new(), Path::from("account/7"));
    /// let (a, b) = (FencingToken::new(33)?, FencingToken::new(34)?);
    /// object::write(&store, &account, a, b"100").await?;
    /// // A is paused past its lease; B is granted the next one.
    /// let balance = object::read(&store, &account, b).await?;
    /// assert_eq!(balance.as_deref(), Some(&b"100"[..]));
    /// object::write(&store, &account, b, b"125").await?;
    /// // A wakes up.
    /// let refused = object::write(&store, &account, a, b"110").await.unwrap_err();
    /// assert_eq!(refused.stale().unwrap().highest, b);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn read(
        store: &(impl ObjectStore + ?Sized),
        location: &Path,
        token: FencingToken,
    ) -> Result<Option<Vec<u8>>, ResourceError<Error>> {
        let mut puts = Puts::new();
        loop {
            let found = get(store, location).await?;
            let raised = file::with_fence_raised(found.content.as_deref(), token)
                .map_err(|error| error.map_failure(|error| foreign(location, &error)))?;
            let content = match raised {
                Some(raised) => {
                    verify(store, location).await?;
                    if !puts.put(store, location, &raised, found).await? {
                        continue;
                    }
                    raised
                }
                None => found.content.unwrap_or_default(),
            };
            let (_, value) = file::split(&content)
                .map_err(|error| ResourceError::Failed(foreign(location, &error)))?;
            return Ok(value.map(<[u8]>::to_vec));
        }
    }

    /// Writes an object's value under a token.
    ///
    /// Costs a get and a put; both again for each put of another writer that comes in between; and,
    /// once for each store, the check that [`read`] describes. Cancelled, it may or may not have
    /// written.
    ///
    /// # Errors
    ///
    /// [`Stale`](ResourceError::Stale) if a higher token was seen: nothing was written;
    /// [`OutcomeUnknown`](ResourceError::OutcomeUnknown) if a higher token was seen, and this write
    /// may have been done before it; [`ConditionIgnored`](ResourceError::ConditionIgnored) if the
    /// store ignores the conditions of puts; [`Failed`](ResourceError::Failed) for every other
    /// error of the store, and for an object that does not begin with a token: it is left as it
    /// was.
    ///
    /// See [`read`] for an example.
    pub async fn write(
        store: &(impl ObjectStore + ?Sized),
        location: &Path,
        token: FencingToken,
        value: &[u8],
    ) -> Result<(), ResourceError<Error>> {
        let content = file::join(token, Some(value));
        let mut puts = Puts::new();
        loop {
            let found = get(store, location).await?;
            if puts.were_done(&found, &content) {
                return Ok(());
            }
            match file::admit(found.content.as_deref(), token) {
                Err(ResourceError::Stale(stale)) if puts.are_in_doubt => {
                    return Err(ResourceError::OutcomeUnknown(stale));
                }
                Err(error) => {
                    return Err(error.map_failure(|error| foreign(location, &error)));
                }
                Ok(_) => {}
            }
            verify(store, location).await?;
            let answer = puts.put(store, location, &content, found).await;
            // Perhaps only the answer was lost.
            if answer.is_err()
                && let Ok(now) = get(store, location).await
                && now.writes.include(&puts.id)
            {
                return Ok(());
            }
            if answer? {
                return Ok(());
            }
        }
    }

    /// The object that is there, or its absence.
    struct Found {
        content: Option<Vec<u8>>,
        /// Replaces only this version.
        mode: PutMode,
        writes: Writes,
        /// All attributes: a put replaces them, and other programs may need them.
        attributes: Attributes,
    }

    async fn get(
        store: &(impl ObjectStore + ?Sized),
        location: &Path,
    ) -> Result<Found, ResourceError<Error>> {
        let found = match store.get(location).await {
            Ok(found) => found,
            Err(Error::NotFound { .. }) => {
                return Ok(Found {
                    content: None,
                    mode: PutMode::Create,
                    writes: Writes::none(),
                    attributes: Attributes::new(),
                });
            }
            Err(error) => return Err(ResourceError::Failed(error)),
        };
        let version = UpdateVersion {
            e_tag: found.meta.e_tag.clone(),
            version: found.meta.version.clone(),
        };
        let name = version.e_tag.as_deref().or(version.version.as_deref());
        let writes = Writes::of(&found.attributes, name);
        let attributes = found.attributes.clone();
        let content = found.bytes().await.map_err(ResourceError::Failed)?;
        Ok(Found {
            content: Some(content.to_vec()),
            mode: PutMode::Update(version),
            writes,
            attributes,
        })
    }

    /// The puts of one call.
    struct Puts {
        id: WriteId,
        refused: Option<Refused>,
        /// Whether one was refused that may have been done.
        are_in_doubt: bool,
        /// Refusals, one after the other, for an object that had not changed.
        futile: u32,
    }

    /// The last put that was refused.
    struct Refused {
        mode: PutMode,
        /// Those of the object that it was to replace.
        before: Writes,
        was_sent_once: bool,
    }

    impl Puts {
        fn new() -> Self {
            Self {
                id: WriteId::new(),
                refused: None,
                are_in_doubt: false,
                futile: 0,
            }
        }

        /// Puts; `false` if something else has been put since, or this put itself without our
        /// knowledge.
        async fn put(
            &mut self,
            store: &(impl ObjectStore + ?Sized),
            location: &Path,
            content: &[u8],
            found: Found,
        ) -> Result<bool, ResourceError<Error>> {
            let Found {
                mode,
                writes,
                attributes,
                ..
            } = found;
            let payload = PutPayload::from(content.to_vec());
            let mut options = PutOptions::from(mode.clone());
            options.attributes = writes.followed_by(&self.id, &attributes);
            let mut answer = store.put_opts(location, payload.clone(), options).await;
            if let Err(Error::NotImplemented { .. } | Error::NotSupported { .. }) = answer {
                // Perhaps it has no attributes.
                answer = store.put_opts(location, payload, mode.clone().into()).await;
            }
            let replaces = matches!(mode, PutMode::Update(_));
            let Some(refusal) = refusal(answer.map(drop), replaces)? else {
                return Ok(true);
            };
            let is_unchanged = self.refused.as_ref().is_some_and(|last| last.mode == mode);
            self.futile = if is_unchanged { self.futile + 1 } else { 0 };
            if self.futile >= MOST_REFUSALS {
                return Err(ResourceError::Failed(refusal));
            }
            self.refused = Some(Refused {
                mode,
                before: writes,
                was_sent_once: was_sent_once(&refusal),
            });
            Ok(false)
        }

        /// Whether a put was done that the store then refused, as far as the object shows.
        fn were_done(&mut self, found: &Found, content: &[u8]) -> bool {
            let Some(refused) = &self.refused else {
                return false;
            };
            self.are_in_doubt |=
                !refused.was_sent_once && !found.writes.go_back_to(&refused.before);
            // The same content under the same token is as good: only this lease's holder can have
            // put it there.
            found.writes.include(&self.id) || found.content.as_deref() == Some(content)
        }
    }

    /// The refusal in a store's answer to a put, if another object is there than the one to be
    /// replaced.
    fn refusal(
        answer: Result<(), Error>,
        replaces: bool,
    ) -> Result<Option<Error>, ResourceError<Error>> {
        match answer {
            Ok(()) => Ok(None),
            Err(error @ (Error::AlreadyExists { .. } | Error::Precondition { .. })) => {
                Ok(Some(error))
            }
            // Deleted since. Where there was nothing to replace, it is the bucket that was not
            // found.
            Err(error @ Error::NotFound { .. }) if replaces => Ok(Some(error)),
            Err(error) => Err(ResourceError::Failed(error)),
        }
    }

    pub(super) fn foreign(location: &Path, error: &std::io::Error) -> Error {
        Error::Generic {
            store: "tenure",
            source: format!("{location}: {error}").into(),
        }
    }

    #[cfg(test)]
    mod tests;
}

/// Fenced reads and writes for [`LocalFileSystem`](object_store::local::LocalFileSystem), which has
/// no conditional put.
///
/// Within a tokio runtime the work is done by one of its threads for blocking work, as that store
/// does it; elsewhere by the caller's thread.
#[cfg(feature = "object-store")]
pub mod local {
    use object_store::local::LocalFileSystem;
    use object_store::path::Path;
    use object_store::{Error, Result};
    use std::io;
    use std::path::PathBuf;

    use super::super::{ResourceError, file};
    use super::conditional::foreign;
    use crate::FencingToken;

    /// Reads an object's value under a token, as [`object::read`](super::read) does.
    ///
    /// Cancelled, it continues by itself. The directory has to be there.
    ///
    /// # Errors
    ///
    /// Those of [`object::read`](super::read).
    ///
    /// ```
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// # let directory = tempfile::tempdir()?;
    /// use object_store::{local::LocalFileSystem, path::Path};
    /// use tenure::FencingToken;
    /// use tenure::resources::object::local;
    ///
    /// let store = LocalFileSystem::new_with_prefix(directory.path())?;
    /// let account = Path::from("account-7");
    /// local::write(&store, &account, FencingToken::new(34)?, b"125").await?;
    /// let late = local::read(&store, &account, FencingToken::new(33)?).await;
    /// assert!(late.unwrap_err().stale().is_some());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn read(
        store: &LocalFileSystem,
        location: &Path,
        token: FencingToken,
    ) -> Result<Option<Vec<u8>>, ResourceError<Error>> {
        blocking(store, location, move |path| file::read(path, token)).await
    }

    /// Writes an object's value under a token, as [`object::write`](super::write) does.
    ///
    /// Cancelled, it continues by itself. The directory has to be there.
    ///
    /// # Errors
    ///
    /// Those of [`object::write`](super::write).
    ///
    /// See [`read`] for an example.
    pub async fn write(
        store: &LocalFileSystem,
        location: &Path,
        token: FencingToken,
        value: &[u8],
    ) -> Result<(), ResourceError<Error>> {
        let value = value.to_vec();
        blocking(store, location, move |path| {
            file::write(path, token, &value)
        })
        .await
    }

    async fn blocking<R: Send + 'static>(
        store: &LocalFileSystem,
        location: &Path,
        work: impl FnOnce(PathBuf) -> Result<R, ResourceError<io::Error>> + Send + 'static,
    ) -> Result<R, ResourceError<Error>> {
        let path = store
            .path_to_filesystem(location)
            .map_err(ResourceError::Failed)?;
        let done = match tokio::runtime::Handle::try_current() {
            Ok(runtime) => runtime
                .spawn_blocking(move || work(path))
                .await
                .map_err(|error| ResourceError::Failed(Error::JoinError { source: error }))?,
            Err(_) => work(path),
        };
        done.map_err(|error| error.map_failure(|error| foreign(location, &error)))
    }
}
