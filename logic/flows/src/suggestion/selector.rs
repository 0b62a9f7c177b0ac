//! A short selector that matches all pods of a workload, and as few others as labels permit.
//!
//! It begins with the most telling label that the pods have in common. Further requirements are added greedily while they exclude other
//! pods; except for Jobs, also by the absence of a label: the labels of a workload may be a subset of those of another one.

use std::collections::BTreeSet;

use policy::{LabelRequirement, LabelSelector, Labels};

use super::labels::{JOB_NAMES, is_of_release, rank};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selector(Vec<Requirement>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Requirement {
    key: String,
    condition: Condition,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Equal(String),
    Absent,
    Present,
    NotIn(BTreeSet<String>),
    In(BTreeSet<String>),
}

impl Selector {
    /// `own` and `others` are the stable labels of the pods of the workload, and of the other pods of its namespace.
    pub fn new(own: &BTreeSet<Labels>, mut others: Vec<&Labels>, is_job: bool) -> Self {
        let candidates = |own, others: &[&Labels]| {
            let mut all = candidates(own, others);
            all.retain(|candidate| {
                !is_job || candidate.is_positive() && !is_of_release(&candidate.key)
            });
            all
        };
        let common = candidates(own, &[]).into_iter().next();
        let first = common.filter(|first| first.is_positive() && !is_of_release(&first.key));
        let mut chosen: Vec<_> = first.into_iter().collect();
        let fixed = chosen.len();
        others.retain(|labels| matches(&chosen, labels));
        let mut remaining = others.clone();
        for candidate in candidates(own, &others) {
            let before = remaining.len();
            remaining.retain(|labels| candidate.matches(labels));
            if remaining.len() < before {
                chosen.push(candidate);
            }
        }
        // A later requirement may exclude all that an earlier one does.
        for position in (fixed..chosen.len()).rev() {
            let requirement = chosen.remove(position);
            let matched = others.iter().filter(|labels| matches(&chosen, labels));
            if matched.count() > remaining.len() {
                chosen.insert(position, requirement);
            }
        }
        Self(chosen)
    }

    /// The selector of a workload, which the API server has validated.
    pub fn declared(selector: &LabelSelector) -> Self {
        let labels = selector
            .match_labels
            .clone()
            .into_iter()
            .flatten()
            .map(|(key, value)| Requirement {
                key,
                condition: Condition::Equal(value),
            });
        let expressions = selector
            .match_expressions
            .clone()
            .into_iter()
            .flatten()
            .map(
                |LabelRequirement {
                     key,
                     operator,
                     values,
                 }| {
                    let values = values.into_iter().flatten().collect();
                    let condition = match operator.as_str() {
                        "Exists" => Condition::Present,
                        "DoesNotExist" => Condition::Absent,
                        "NotIn" => Condition::NotIn(values),
                        _ => Condition::In(values),
                    };
                    Requirement { key, condition }
                },
            );
        Self(labels.chain(expressions).collect())
    }

    pub fn of_label(key: &str, value: &str) -> Self {
        Self(vec![Requirement {
            key: key.to_owned(),
            condition: Condition::Equal(value.to_owned()),
        }])
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        matches(&self.0, labels)
    }

    /// Whether a pod without a label of its template matches.
    pub fn matches_unlabeled(&self) -> bool {
        self.0
            .iter()
            .all(|requirement| requirement.is_of_job() || requirement.matches(&Labels::new()))
    }

    /// A key whose value the next release may change.
    pub fn release_key(&self) -> Option<&str> {
        let mut keys = self.0.iter().map(|requirement| requirement.key.as_str());
        keys.find(|key| is_of_release(key))
    }

    pub fn to_api(&self) -> LabelSelector {
        let mut selector = LabelSelector::default();
        for Requirement { key, condition } in self.0.iter().cloned() {
            let (operator, values) = match condition {
                Condition::Equal(value) => {
                    selector
                        .match_labels
                        .get_or_insert_default()
                        .insert(key, value);
                    continue;
                }
                Condition::Present => ("Exists", None),
                Condition::Absent => ("DoesNotExist", None),
                Condition::NotIn(values) => ("NotIn", Some(values)),
                Condition::In(values) => ("In", Some(values)),
            };
            selector
                .match_expressions
                .get_or_insert_default()
                .push(LabelRequirement {
                    key,
                    operator: operator.to_owned(),
                    values: values.map(Vec::from_iter),
                });
        }
        selector
    }
}

fn matches(requirements: &[Requirement], labels: &Labels) -> bool {
    requirements
        .iter()
        .all(|requirement| requirement.matches(labels))
}

/// For each key, the strictest requirement that all own pods meet; the best first.
fn candidates(own: &BTreeSet<Labels>, others: &[&Labels]) -> Vec<Requirement> {
    let all = own.iter().chain(others.iter().copied());
    let keys: BTreeSet<&String> = all.flat_map(Labels::keys).collect();
    let candidates = keys.into_iter().filter_map(|key| {
        let values = own.iter().filter_map(|labels| labels.get(key));
        let mut values: BTreeSet<String> = values.cloned().collect();
        let condition = if values.is_empty() {
            Condition::Absent
        } else if own.iter().any(|labels| !labels.contains_key(key)) {
            let foreign = others.iter().filter_map(|labels| labels.get(key));
            let foreign = foreign.filter(|value| !values.contains(*value));
            Some(foreign.cloned().collect::<BTreeSet<_>>())
                .filter(|foreign| !foreign.is_empty())
                .map(Condition::NotIn)?
        } else if JOB_NAMES.contains(&key.as_str())
            && (values.contains("")
                || own.iter().any(|labels| {
                    labels
                        .keys()
                        .any(|other| other != key && !is_of_release(other))
                }))
        {
            Condition::Present
        } else if values.len() == 1 {
            Condition::Equal(values.pop_first()?)
        } else {
            Condition::In(values)
        };
        let key = key.clone();
        Some(Requirement { key, condition })
    });
    let mut candidates: Vec<_> = candidates.collect();
    candidates.sort_by_key(|candidate| {
        let is_enumeration = matches!(candidate.condition, Condition::In(_));
        let key = &candidate.key;
        (
            is_of_release(key),
            is_enumeration,
            !candidate.is_positive(),
            candidate.is_of_job(),
            rank(key),
        )
    });
    candidates
}

impl Requirement {
    fn is_positive(&self) -> bool {
        matches!(self.condition, Condition::Equal(_) | Condition::Present)
    }

    fn is_of_job(&self) -> bool {
        JOB_NAMES.contains(&self.key.as_str())
    }

    fn matches(&self, labels: &Labels) -> bool {
        let value = labels.get(&self.key);
        match &self.condition {
            Condition::Equal(expected) => value == Some(expected),
            Condition::Absent => value.is_none(),
            Condition::Present => value.is_some(),
            Condition::NotIn(values) => value.is_none_or(|value| !values.contains(value)),
            Condition::In(values) => value.is_some_and(|value| values.contains(value)),
        }
    }
}
