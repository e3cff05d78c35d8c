//! Recovery: the locks that a server takes over from its data directory.

use std::io::{self, Write};
use std::time::Duration;

use tenure::reservation::File;

use super::durable::{Change, Directory, Found, Saved};
use super::options::Options;
use super::store::{Refused, Store};
use super::{commands, manager};

/// The locks, and for how long none may be granted.
pub(super) fn open(options: &Options) -> io::Result<(Store, Duration)> {
    let mut builder = manager(options);
    let (mut directory, mut found) = (None, Found::default());
    if !options.in_memory {
        std::fs::create_dir_all(&options.data)?;
        let tokens = File::open(options.data.join("tokens")).map_err(io::Error::other)?;
        builder = builder.reservation(tokens);
        let (opened, saved) = Directory::open(&options.data)?;
        (directory, found) = (Some(opened), saved);
    }
    let locks = builder.build().map_err(io::Error::other)?;
    let mut store = Store::new(locks, found.quiet);
    // The files have all this already. They stay until the next snapshot.
    restore(&store, &found)?;
    if let Some(directory) = directory {
        store.keep_in(directory);
    }
    Ok((store, found.quiet))
}

fn restore(store: &Store, found: &Found) -> io::Result<()> {
    let failed = |refused| io::Error::other(commands::text_of(&refused));
    for saved in &found.locks {
        store.restore(saved).map_err(failed)?;
    }
    for change in &found.changes {
        match change {
            Change::Taken(saved) => {
                let mut view = store.at_one(saved.db, &saved.name);
                view.remove(&saved.name, Some(&saved.value))
                    .map_err(failed)?;
                drop(view);
                let mut restored = store.restore(saved);
                // This change came later, so the lock in its way has ended.
                while matches!(restored, Err(Refused::Held)) {
                    make_room(store, saved).map_err(failed)?;
                    restored = store.restore(saved);
                }
                restored.map_err(failed)?;
            }
            Change::Gone { db, name, value } => {
                let mut view = store.at_one(*db, name);
                view.remove(name, Some(value)).map_err(failed)?;
            }
        }
    }
    Ok(())
}

/// Ends what is in the way of a later lock: those with a TTL, since no change tells of their ends, or all if there are
/// none.
fn make_room(store: &Store, saved: &Saved) -> Result<(), Refused> {
    let mut view = store.at_one(saved.db, &saved.name);
    let held = view.holders(&saved.name).unwrap_or_default();
    let have_ttl = held.iter().filter(|held| held.ends().is_some());
    let over: Vec<Vec<u8>> = have_ttl.map(|held| held.value().to_vec()).collect();
    if over.is_empty() {
        view.remove(&saved.name, None)?;
    }
    for value in over {
        view.remove(&saved.name, Some(&value))?;
    }
    Ok(())
}

/// Repairs the data directory.
pub(super) fn repair(options: &Options, _out: &mut impl Write) -> io::Result<bool> {
    let asked = (options.repair, options.tokens_above);
    Err(io::Error::other(format!(
        "no repair is possible: {asked:?}"
    )))
}
