//! Tells a listener that it has something to announce. It is nothing without the network.

/// The changes of one thing.
#[derive(Debug, Default)]
pub(crate) struct ChangeNotifier {
    #[cfg(feature = "network")]
    watchers: tokio::sync::Notify,
}

impl ChangeNotifier {
    /// It wakes only tasks of the network, so the caller may hold locks.
    #[cfg_attr(not(feature = "network"), expect(clippy::unused_self))]
    pub(crate) fn note(&self) {
        #[cfg(feature = "network")]
        self.watchers.notify_waiters();
    }

    /// Resolves at the first change after this call.
    #[cfg(feature = "network")]
    pub(crate) fn next(&self) -> impl Future<Output = ()> {
        self.watchers.notified()
    }
}
