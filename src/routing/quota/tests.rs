use std::any::Any;
use std::sync::Arc;

use super::*;
use crate::routing::{Gate, KeyNames};
use crate::types::{Epoch, Token};

#[derive(Debug)]
struct NoNames;

impl KeyNames for NoNames {
    fn read(&self, _: Key, _: &mut dyn FnMut(&[u8])) {}

    fn hold(&self, _: Key) -> Option<Arc<dyn Any + Send + Sync>> {
        None
    }
}

#[test]
fn a_lock_at_a_position_stays_counted_through_a_split() {
    let by_slots = (Routing::Caller { slots: 4 }, Span::slots(0..4));
    for (routing, whole) in [by_slots, (Routing::Ranges, Span::keys("", ""))] {
        let routes = NodeRoutes::new(routing, 20, Some(2)).expect("memory");
        let put = |spans: &[Span]| {
            routes.change(&whole, |map| {
                let old = map.take(&whole);
                for span in spans {
                    map.insert(RoutedShard::new(
                        span.clone(),
                        Gate::open(Epoch(1), Token::NONE, 43),
                    ));
                }
                KeyRouter::new(&routes, &NoNames).recount(map, &whole, &old);
            });
        };
        let [low, middle, high] = [1, 2, 3].map(u32::to_be_bytes);
        let count = |position: [u8; 4]| routes.count_at(&position, 0);
        assert!(!count(low), "there is no shard");
        put(std::slice::from_ref(&whole));
        assert_eq!([low, low, high].map(count), [true, true, false]);
        assert!(routes.count_at(&high, usize::MAX));
        put(&[(whole.start(), &middle[..]), (&middle, whole.end())]
            .map(|bounds| whole.like(bounds.0, bounds.1)));
        assert_eq!([low, high, high].map(count), [false, true, false]);
        routes.uncount_at(&low);
        assert_eq!([high, low, low].map(count), [false, true, false]);
    }
}
