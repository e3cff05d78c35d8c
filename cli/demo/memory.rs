//! The account in memory: behind a mutex, or behind [`Fenced`].

use std::sync::Arc;

use parking_lot::Mutex;
use tenure::{Fenced, FencingToken};

use super::account::{Access, Account, Answer, Failure, OPENING_BALANCE};

/// Opens an account with its first balance.
pub(super) fn open(fenced: bool) -> Box<dyn Account> {
    if fenced {
        Box::new(Arc::new(Fenced::new(OPENING_BALANCE)))
    } else {
        Box::new(Arc::new(Mutex::new(OPENING_BALANCE)))
    }
}

impl Account for Arc<Mutex<u64>> {
    fn access(&self) -> Result<Box<dyn Access>, Failure> {
        Ok(Box::new(Self::clone(self)))
    }

    fn balance(&self) -> Result<u64, Failure> {
        Ok(*self.lock())
    }
}

impl Access for Arc<Mutex<u64>> {
    fn read(&mut self, _: FencingToken) -> Answer<u64> {
        Ok(*self.lock())
    }

    fn write(&mut self, _: FencingToken, new: u64) -> Answer<()> {
        *self.lock() = new;
        Ok(())
    }
}

impl Account for Arc<Fenced<u64>> {
    fn access(&self) -> Result<Box<dyn Access>, Failure> {
        Ok(Box::new(Self::clone(self)))
    }

    fn balance(&self) -> Result<u64, Failure> {
        Ok(Fenced::read(self, |balance| *balance))
    }
}

impl Access for Arc<Fenced<u64>> {
    fn read(&mut self, token: FencingToken) -> Answer<u64> {
        Ok(Fenced::write(self, token, |balance| *balance)?)
    }

    fn write(&mut self, token: FencingToken, new: u64) -> Answer<()> {
        Ok(Fenced::write(self, token, |balance| *balance = new)?)
    }
}
