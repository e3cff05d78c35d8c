use super::*;

#[test]
fn the_tables_agree_with_each_other() {
    for mode in ALL {
        for other in ALL {
            assert_eq!(may_be_beside(mode, other), may_be_beside(other, mode));
            let both = both(mode, other);
            for third in ALL {
                let beside_each = may_be_beside(mode, third) && may_be_beside(other, third);
                assert!(
                    beside_each || !may_be_beside(both, third),
                    "{both:?} {third:?}"
                );
            }
        }
    }
}
