use super::*;

#[test]
fn windows_become_one_point_each() {
    let samples: Vec<Sample> = vec![];
    let (_, _, points) = line("none", INK, &samples, highest, |_| Some(1.0));
    assert!(points.is_empty());
    assert!(bounds(&[("none", INK, points)]).is_none());
    let lines = [("two", INK, vec![(0.0, 3.0), (1.0, -1.0)])];
    assert_eq!(bounds(&lines), Some(-1.0..3.0));
}

#[test]
fn numbers_are_short() {
    assert_eq!(number(0.01), "0.01");
    assert_eq!(number(20_000.0), "20 k");
    assert_eq!(number(10_000_000.0), "10 M");
}
