//! The status API. It serves the daemon's state as JSON, along with events, metrics, a web page,
//! and the other features' routes.

pub(crate) mod http;
mod page;

use crate::core::{Context, Error, Feature};

#[derive(Debug)]
pub struct Api;

impl Feature for Api {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        context.spawn(http::serve(context.config.clone(), context.state.clone()));
        Ok(())
    }
}
