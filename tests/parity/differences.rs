//! The only differences that a cluster may have. This list only shrinks.
use crate::answer::Answer;
use crate::program::Step;
use crate::run::Run;
#[derive(Clone, Copy, Debug)]
pub(crate) enum Difference {
    Renewal,
}
impl Difference {
    pub(crate) const ALL: [Self; 1] = [Self::Renewal];
    pub(crate) fn name(self) -> &'static str {
        "renewal"
    }
    pub(crate) fn changes_locks(self) -> bool {
        false
    }
}
#[derive(Default)]
pub(crate) struct History {
    renewed: Vec<usize>,
}
impl History {
    pub(crate) fn note(&mut self, step: Step, _: &Run<'_>) {
        if let Step::Acquire(_, r) = step
            && r.max_hold.is_some()
        {
            self.renewed.push(r.key)
        }
    }
    pub(crate) fn judge(&self, a: &[Answer], b: &[Answer]) -> Result<Option<Difference>, String> {
        let mut d = None;
        for i in 0..a.len().max(b.len()) {
            let (x, y) = (a.get(i), b.get(i));
            if x == y {
                continue;
            }
            if let (Some(x), Some(y)) = (x, y)
                && x.text == y.text
                && x.call == y.call
                && x.key.is_some_and(|k| self.renewed.contains(&k))
            {
                d = Some(Difference::Renewal);
                continue;
            }
            let f = |x: Option<&Answer>| {
                x.map_or("-".to_string(), |x| {
                    format!(
                        "{}:{}",
                        x.call,
                        x.text
                            .split(' ')
                            .next()
                            .unwrap()
                            .trim_matches(|c: char| c.is_numeric())
                    )
                })
            };
            return Err(format!("{} / {}", f(x), f(y)));
        }
        Ok(d)
    }
}
