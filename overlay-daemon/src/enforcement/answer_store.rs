//! This node's [`AnswerStore`] of the DNS answers that its pods have received. A thread that takes
//! changes from the answer store holds the lock until it has written them to the kernel.

use std::sync::Arc;

use domain_rules::AnswerStore;
use parking_lot::Mutex;

/// A handle to the answer store. All clones refer to the same answer store.
pub type SharedAnswerStore = Arc<Mutex<AnswerStore>>;
