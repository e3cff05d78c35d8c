//! Locks of which a failover may have lost a step.

mod inherited;
