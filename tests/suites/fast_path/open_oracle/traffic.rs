//! The open conversations of a seed, and a record of their outcomes.
use std::collections::BTreeMap;

use anyhow::Context;
use lab::{Random, Result};

use super::conversation::{Conversation, Operation, Side};

#[derive(Default)]
pub struct Traffic {
    pub conversations: Vec<Conversation>,
    pub journal: Vec<String>,
    /// How often each outcome has occurred.
    pub tally: BTreeMap<String, usize>,
}

impl Traffic {
    pub fn start(&mut self, conversation: Conversation, operations: usize) -> Result {
        self.conversations.push(conversation);
        self.play(self.conversations.len() - 1, operations)
    }

    /// Performs the next operations of each conversation.
    pub fn advance(&mut self, mut operations: impl FnMut() -> usize) -> Result {
        for index in 0..self.conversations.len() {
            self.play(index, operations())?;
        }
        self.conversations.retain(|it| !it.course.is_empty());
        Ok(())
    }

    /// Uses every fourth conversation.
    pub fn chatter(&mut self) -> Result {
        for conversation in self.conversations.iter_mut().step_by(4) {
            if conversation.is_established {
                let outcome = conversation.perform(Operation::Exchange(Side::Server, 100));
                outcome
                    .with_context(|| format!("chatter of {:?}", conversation.flow))?
                    .ok();
            }
        }
        Ok(())
    }

    /// Ends the conversations that a disconnection has cut. It takes a round trip to tell: replies
    /// pass the slow path until the daemon has deleted their conntrack entries.
    pub fn probe_conversations_of(&mut self, container: &str, random: &mut Random) -> Result {
        for index in 0..self.conversations.len() {
            let conversation = &mut self.conversations[index];
            let exchange = Operation::Exchange(Side::draw(random), 100);
            if !conversation.flow.containers.contains(&container) {
                continue;
            }
            if conversation.is_established {
                conversation.course.push_front(exchange);
                self.play(index, 1)?;
            } else {
                conversation.course.clear();
            }
        }
        Ok(())
    }

    fn play(&mut self, index: usize, operations: usize) -> Result {
        for _ in 0..operations {
            let conversation = &mut self.conversations[index];
            let Some(operation) = conversation.course.pop_front() else {
                break;
            };
            let flow = conversation.flow.clone();
            let line = format!(
                "{} to {}: {operation:?}",
                flow.client_port, flow.destination
            );
            let outcome = conversation.perform(operation);
            let outcome = outcome.with_context(|| format!("{operation:?} of {flow:?}"))?;
            self.journal.push(format!("{line}: {outcome:?}"));
            self.count(format!("{:?}", outcome.map(drop)));
        }
        Ok(())
    }

    pub fn count(&mut self, outcome: String) {
        *self.tally.entry(outcome).or_default() += 1;
    }
}
