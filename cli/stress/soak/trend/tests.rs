use super::*;

/// Noise within `0..width`, the same each time.
fn noise(width: f64) -> impl FnMut() -> f64 {
    let mut state = 1_u32;
    move || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        width * f64::from(state >> 8) / f64::from(1 << 24)
    }
}

#[test]
fn a_slow_rise_is_found_under_noise_many_times_as_large_as_its_steps() {
    let mut noise = noise(50.0);
    let series: Vec<f64> = (0..1000).map(|at| 0.1 * f64::from(at) + noise()).collect();
    let trend = Trend::of(&series).unwrap();
    assert!((80.0..100.0).contains(&trend.rise), "{trend:?}");
    assert!(trend.exceeds(60.0), "{trend:?}");
    assert!(!trend.exceeds(110.0), "{trend:?}");
}

#[test]
fn noise_and_outliers_are_no_rise() {
    let mut noise = noise(50.0);
    let series: Vec<f64> = (0..1000)
        .map(|at| {
            noise()
                + if at % 7 == 0 {
                    f64::from(at) * 100.0
                } else {
                    0.0
                }
        })
        .collect();
    let trend = Trend::of(&series).unwrap();
    assert!(!trend.exceeds(10.0), "{trend:?}");
}

#[test]
fn a_rise_at_the_start_alone_is_no_rise() {
    let series: Vec<f64> = (0..1000).map(|at| f64::from(at.min(90))).collect();
    let trend = Trend::of(&series).unwrap();
    assert!(!trend.exceeds(0.1), "{trend:?}");
}

#[test]
fn a_series_that_is_too_short_has_no_trend() {
    assert!(Trend::of(&[1.0; 9]).is_none());
    assert!(!Trend::of(&[1.0; 10]).unwrap().exceeds(0.0));
}
