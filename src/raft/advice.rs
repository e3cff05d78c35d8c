//! What operators are told to do. Each kind of group has commands of its own.

#[derive(Debug)]
pub(crate) struct Advice {
    /// A peer has shown that the directory is an old copy.
    pub(crate) behind: &'static str,
    /// The files are copies.
    pub(crate) copied: &'static str,
    /// Another group has called this group of one as its member.
    pub(crate) displaced: &'static str,
    /// The node is no member of the group that its peers are in.
    pub(crate) outsider: &'static str,
    /// No node is in a group, and none may found one.
    pub(crate) unfounded: &'static str,
    /// Completes "it is not the member of that address".
    pub(crate) successor: &'static str,
    /// The names of an option, and of three commands.
    pub(crate) peers: &'static str,
    pub(crate) status: &'static str,
    pub(crate) remove: &'static str,
    pub(crate) replace: &'static str,
}
