//! Declares which feature produces each value in the [`State`](super::State).
//!
//! Using a type that has no producer is a compile error. Using a type whose producer isn't among
//! the daemon's features stops the daemon, so that no feature reads a default value forever.

use std::any::{Any, TypeId, type_name};

use node_api::Problem;

use super::Feature;

/// A type that is used as an output, a shared value or a queue message. Implement it with
/// [`produces`].
pub trait Produced: 'static {
    /// The feature that publishes the value or reads the queue, or [`SharedLayer`].
    type Producer: 'static;
}

/// The producer of values that belong to no feature and always exist.
#[derive(Debug)]
pub struct SharedLayer;

/// Declares the types that a feature provides: `produces!(Overlay: Report)`.
macro_rules! produces {
    ($producer:ty: $($value:ty),+ $(,)?) => {
        $(impl $crate::core::Produced for $value {
            type Producer = $producer;
        })+
    };
}
pub(crate) use produces;

/// Checks that the producer of `T` is the shared layer or one of `features`.
pub(super) fn check_producer<T: Produced>(
    features: &[&'static dyn Feature],
) -> Result<(), Problem> {
    let is_producer = |feature: &&'static dyn Feature| (*feature as &dyn Any).is::<T::Producer>();
    if TypeId::of::<T::Producer>() == TypeId::of::<SharedLayer>()
        || features.iter().any(is_producer)
    {
        return Ok(());
    }
    Err(missing(type_name::<T>(), type_name::<T::Producer>()))
}

fn missing(value: &str, producer: &str) -> Problem {
    let cause = format!("{value} is used, but its producer {producer} is not among the features");
    Problem::new("daemon", cause).with_remedy("report this defect of the program")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use node_api::config::Config;

    use super::*;
    use crate::core::{Context, Error, State};

    #[derive(Debug)]
    struct Weather;

    impl Feature for Weather {
        fn start(&self, _: &mut Context) -> Result<(), Error> {
            Ok(())
        }
    }

    #[derive(Default)]
    struct Forecast;

    produces!(Weather: Forecast);

    #[test]
    fn an_output_without_its_feature_is_an_error() {
        let problem = |features| {
            let state = State::new(&Config::default(), features);
            state.watch::<Forecast>();
            state.missing_producer().now_or_never()
        };
        assert_eq!(problem(&[&Weather]), None);
        assert_eq!(
            problem(&[]),
            Some(missing(type_name::<Forecast>(), type_name::<Weather>()))
        );
    }
}
