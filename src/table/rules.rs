//! The rules of the table: its protocol in steps. This module has no code.
//!
//! The code cites each rule by its name, at the step that the rule governs.
//! `tests/spin/rules.sh` checks that. `tests/spin/README.md` says how the protocol is verified.
//!
//! CAS is compare-and-swap. "Report" means to count the end of a lease; each end is reported
//! exactly once. Upper-case words are tags of a cell's state (`src/table/cell.rs`) and flags of a
//! bucket's word (`src/table/bucket.rs`).
//!
//! # Operations
//!
//! - **`grant`.** Take a private cell *before* the bucket is loaded. (Otherwise a released cell
//!   could be taken and linked to itself, and a walk would never end.) Walk the chain: of each cell
//!   load the state first, then key, token and next. If there is a live lease of the key that
//!   excludes the new one, and the bucket is still the same, refuse. (Permits exclude a further one
//!   at their lowest limit.) If there is an expired lease of the key, apply rule `kill` and begin
//!   again. Otherwise fill in the cell, its state last (`life + 1`, HELD), and CAS the *whole*
//!   bucket word to a higher version. That CAS skips the dead cells before the first one that is
//!   kept: rule `skipped-cells`.
//! - **`handle-release`.** A release by handle. Load the bucket, *then* the state. If the cell is
//!   first in its bucket, CAS the bucket to the first cell behind it that is kept. Success means
//!   "released", whatever the state says by then, and this thread reports. If the cell is not
//!   first, apply rule `kill`.
//! - **`renew`.** One CAS on the exact state. A downgrade is one, too: the tag in the state has
//!   the mode.
//! - **`kill`.** CAS HELD to KILLED on the exact state, of a cell that was found linked in its
//!   key's bucket. Then apply rule `finish-kill`.
//! - **`finish-kill`.** Load the bucket. The state must still be the killed one, or else stop.
//!   If the cell is first and the bucket NORMAL: unlink it by CAS, report, store DEAD, free the
//!   cell. Otherwise walk the chain and reload the bucket. If the cell was found, CAS KILLED to
//!   DEAD; the winner reports. If it was not found, or the bucket is DONE or UNINIT, stop.
//! - **`skipped-cells`.** A thread that skips or frees a KILLED cell first turns it DEAD by a CAS.
//!   The winner of that CAS reports.
//! - **`by-key`.** Walk the chain; load state, key and token; reload the bucket; only then CAS the
//!   state. The answer "not held" needs an unchanged bucket, too. An answer that lists several
//!   leases of a key reads their states again at the end: the end of a lease that is not the first
//!   does not change the bucket.
//! - **`queue-mark`.** A key has a mark in its bucket while callers wait for it, or while its queue
//!   holds leases of it. A mark is a cell that is no lease. It is put, under the lock of the key's
//!   queue, by a CAS on the very word that the lease was found under; after that, the state of the
//!   lease is loaded again. (If several share the key, the queue looks at all of them.) A grant
//!   that finds the mark is refused, unless the queue admits it. So the thread that holds the
//!   queue's lock sees all leases of the key, in the table and in the queue, and no other one
//!   comes. A thread that ends a lease, or gives it a weaker mode, looks for the mark *afterwards*,
//!   unless that end has emptied the bucket, had a hint, or found one other lease there and nothing
//!   else. Marks are frozen and copied like leases. A token for a lease of the queue is issued by a
//!   CAS on the bucket that raises its version. A lease moves to the queue by rule `kill`, with a
//!   reason of its own; the thread that unlinks its cell checks for that reason. The cell of a
//!   session's lease counts as a mark whose queue has yet to be made. The queue takes the hint off
//!   the bucket's word before it marks that cell, so that rule `word-release` fails for good:
//!   `src/table/session.rs`.
//!
//! # Resizing
//!
//! - **`freeze`.** First the bucket word (NORMAL or REBUILD to FROZEN). Then, for each cell: load
//!   the state, reload the bucket (if it has changed, stop), CAS the state.
//! - **`copy`.** Copy into fresh cells, a chain for each child; keep token, deadline and owner.
//!   Publish each by a CAS from UNINIT, which never returns. A thread that loses the CAS frees its
//!   copies. When all children are published, CAS FROZEN to DONE; the winner alone frees the old
//!   chain.
//! - **`one-resize`.** A resize ends when all parent buckets are DONE. Only then may the
//!   next one start.
//! - **`rebuild`.** When dead cells pile up behind a live one: CAS NORMAL to REBUILD, freeze and
//!   copy as above, then one CAS to the new chain with the next version, whose winner frees the old
//!   chain. A thread that meets REBUILD does the same. Growth takes such a bucket straight to
//!   FROZEN. An upgrade is a rebuild in which the copy of the lease has the new mode and token, if
//!   no other lease is in the way: so no renewal and no end of the old lease is lost. A new owner
//!   or an earlier deadline comes in the same way.
//! - **`bounded-walks`.** Every walk reloads its bucket after a bounded number of cells, because
//!   recycled cells can form a cycle.
//! - **`fresh-arrays`.** Each resize makes a new array. It starts all UNINIT and names its parent
//!   until every parent bucket is DONE; then the parent is set to none. It is published by a CAS on
//!   `current`, only when the present array's parent is none. A thread works in the array that it
//!   has cached, and reads `current` only when it meets FROZEN or DONE. At UNINIT it moves that
//!   bucket from the parent; if the parent is none, it loads the bucket again.
//! - **`shrink`.** A child has two parents. Freeze both, word then cells, one after the other;
//!   copy both chains into one; publish by one CAS from UNINIT to a version above both; then set
//!   each parent from FROZEN to DONE, whose winner frees that chain. A move to an array of the same
//!   size has one parent.
//!
//! # Time, handles and fields
//!
//! - **`wheel`.** The wheel may visit any cell at any time. If the cell is HELD and expired: load
//!   the state, the key, and the bucket word in the cached array (which must be NORMAL); walk to
//!   this very cell; reload the bucket; CAS the exact state; apply rule `finish-kill`. If the cell
//!   is not found, visit it again later. At FROZEN or DONE take the newest array, at UNINIT move
//!   the bucket. A private cell that a failed grant left HELD is made DEAD before it is given back;
//!   so are copies that were not published. A deferred lease that is due goes to its queue:
//!   `src/table/deferred.rs`.
//! - **`handle-check`.** A handle checks life, key and token, and that the state is HELD and the
//!   deadline is not over. A release loads the bucket, then the state. In all other cases the
//!   operation goes by key: a cell that is DEAD, in this very life, may be the original of a lease
//!   that lives on as a copy. The cell of a deferred lease may hide its token, so that only rule
//!   `word-release` accepts its handle.
//! - **`end-reason`.** KILLED says expired, released or revoked. Releasing a cell that is not first
//!   kills it as "released". The thread that turns KILLED into DEAD reports the reason in it. A
//!   release that unlinks the cell by the bucket's CAS reports "released", whatever the state says.
//! - **`never-shorten`.** The deadline after a renewal is max(old, now + TTL); `now` is read before
//!   the CAS.
//! - **`word-release`.** A release by the word that the grant published. Arrays have a base: tokens
//!   are base + version, and bucket words hold versions. An array's base is above its parent's. A
//!   copied bucket starts at a version whose token is above every token granted in its parents
//!   (with a base that is one higher, copies keep the version). A release first tries this, in
//!   whatever array its thread has cached: `version := token - base`, which must be in range; the
//!   state must be exactly the one last seen; then one CAS of the key's bucket from that version
//!   and the head of the grant, with its hint (rule `hints`), to that version and the head in the
//!   cell's link. It has loaded no bucket and compared no key and no token. It reports "released",
//!   stores DEAD over that state and frees the cell. If any of this fails, the release of rule
//!   `handle-check` follows. Only a guard releases by rule `word-release` or rule `handle-release`.
//!   A release by token uses rule `kill`, because the guard may still renew.
//! - **`overflow`.** Versions, deadlines and lives have fields of limited width. Some versions are
//!   left to copies and rebuilds. A grant whose version would be above that limit has the array
//!   copied to one whose base is as high as its token needs. A renewal beyond the cell's era has
//!   the bucket rebuilt; the copies take the eras of their deadlines. Lives wrap: no two lives of
//!   one cell that are a whole round apart may have the same deadline, or a thread that slept for
//!   that round makes a mistake.
//! - **`spare-cells`.** Grants and marks take no more than half of the cells, and are
//!   refused beyond. The other half is for copies, which can't be refused. Neither can the timer of
//!   a deferred lease's queue, so leases are deferred only while under a quarter of all cells are
//!   in use.
//! - **`token-limit`.** To shut a table, set its token limit to none, then move all buckets to an
//!   array that is shut from its birth. When all have moved, nothing is granted any more. To open
//!   it, move all buckets to an array whose base is not below the token before the new block, and
//!   whose own limit is none; only then set the table's limit to the block's last token. A thread
//!   that meets an array's limit reads the table's, and sets the array's by it.
//! - **`raise`.** One CAS on the bucket raises its version, within the token limit, and keeps the
//!   chain. The caller renews its lease afterwards: only then does it know that no other lease of
//!   the key came before the raise.
//! - **`hints`.** The CAS that links a cell may add a hint to NORMAL. ALONE: no cell is behind it,
//!   and its key has the fingerprint in the word. CLEAR: no mark of its key is behind it. A grant
//!   does not read a cell that is ALONE with another fingerprint. An end that unlinks a cell with a
//!   hint reads no other cell: it puts back the head in the cell's link, which never says CLEAR. A
//!   thread that leaves a dead cell in a chain takes CLEAR off the word by a CAS.
//! - **`gates`.** On a node, a grant reads the gate of its key after it has loaded the bucket, and
//!   before its CAS. The gate turns base + version into the token, or refuses. To stop a shard's
//!   grants, close its gates. Then raise the version of every bucket by a CAS, so that grants under
//!   way fail. Then read all cells; a copy notes its key meanwhile. Rule `word-release` takes the
//!   version from the low bits of the token, which the gate leaves as they are. With an index by
//!   shard, a thread that links a cell notes its key after it has loaded the bucket, and before it
//!   reads the gate. A freeze then raises only the buckets of the shard's keys:
//!   `src/table/shard_index.rs`. A refusal reads the gate after the lease in its way, which may be
//!   a copy in a shard that is leaving or has yet to open. It needs no gate while there is no such
//!   shard: `src/routing/settled.rs`.
//! - **`notes`.** In a shard with a journal, a thread notes the key of each change of a lease
//!   before its call returns. A short grant does so before its CAS; the thread that takes that note
//!   raises the bucket, and then looks for the key. Only a release by rule `word-release` notes
//!   nothing. So a cut that has read a lease raises its bucket, and then looks for the lease again:
//!   `src/table/changes.rs`.
//! - **`labels`.** A cell gets its label while it is private. Marks and copies take that of their
//!   original. A reader finds a linked cell of the key, reads its label, and reloads the bucket.
//!   Only then does it look among the pins. So an export, an expiry or a revocation pins the name
//!   before it ends the lease: `src/table/names.rs`.
//!
//! # Why rule `word-release` is safe
//!
//! In its own array, the word of a grant stays from the grant up to the first change of that bucket
//! and never returns: only a grant installs a version with a new cell in front, and a copy or a
//! raise installs one that no token has. (An upgrade counts as a grant if its copy is in front, and
//! takes one more version if it is not.) In a newer array, the token is below the first version of
//! the bucket. In an older one, the bucket is FROZEN or DONE by the time of the grant. The check of
//! the state is not what makes rule `word-release` safe; it prevents the answer "released" for a
//! lease that was killed before the call.
//!
//! # Two traps
//!
//! 1. *DEAD does not mean that the lease of a handle is over.* The cell may be the FROZEN original
//!    of a lease that lives on as a copy, and was freed since. It is DEAD in the life, key and
//!    token of the handle. (Mutations `M_dead_means_over_1` and `_2` of the model.)
//! 2. *A renewal by handle that finds its lease expired must locate the cell before it kills it*,
//!    so it goes by key. The cached array may be older or newer than the one that the cell is
//!    linked in. Then rule `finish-kill` would look into the wrong bucket and stop, and the end
//!    would go unreported until a later grant skips the cell. (`M_renew_kills_unlocated`.)
