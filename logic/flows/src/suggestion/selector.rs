//! A short selector that matches all pods of a workload, and as few others as labels permit.
//!
//! The selector starts with the most informative label that all of the pods share. Further
//! requirements are added greedily as long as they exclude other pods. Except for Jobs, a
//! requirement can also be that a label is absent, because one workload's labels may be a subset of
//! another's.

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
    /// Derives a selector. `own` holds the stable labels of the workload's pods, and `others` the
    /// stable labels of the other pods in its namespace.
    pub fn new(own: &BTreeSet<Labels>, mut others: Vec<&Labels>, is_job: bool) -> Self {
        // For a Job, only require that lasting labels are present.
        let usable_candidates = |others: &[&Labels]| {
            let mut all = candidates(own, others);
            if is_job {
                all.retain(Requirement::is_lasting_label);
            }
            all
        };
        // Always require the most informative shared label, even if it excludes no other pod.
        let mut chosen = Vec::new();
        if let Some(best) = usable_candidates(&[]).into_iter().next()
            && best.is_lasting_label()
        {
            chosen.push(best);
        }
        let fixed_count = chosen.len();
        others.retain(|labels| matches(&chosen, labels));

        // Each further requirement must exclude a pod that the previous ones match.
        let mut still_matched = others.clone();
        for candidate in usable_candidates(&others) {
            let count_before = still_matched.len();
            still_matched.retain(|labels| candidate.matches(labels));
            if still_matched.len() < count_before {
                chosen.push(candidate);
            }
        }

        // A later requirement can make an earlier one redundant, so try removing each.
        for position in (fixed_count..chosen.len()).rev() {
            let requirement = chosen.remove(position);
            let matched_without = others
                .iter()
                .filter(|labels| matches(&chosen, labels))
                .count();
            if matched_without > still_matched.len() {
                chosen.insert(position, requirement);
            }
        }
        Self(chosen)
    }

    /// Converts a workload's own selector, which the API server has already validated.
    pub fn declared(selector: &LabelSelector) -> Self {
        let mut requirements = Vec::new();
        for (key, value) in selector.match_labels.iter().flatten() {
            requirements.push(Requirement {
                key: key.clone(),
                condition: Condition::Equal(value.clone()),
            });
        }
        for expression in selector.match_expressions.iter().flatten() {
            let values = expression.values.iter().flatten().cloned().collect();
            let condition = match expression.operator.as_str() {
                "Exists" => Condition::Present,
                "DoesNotExist" => Condition::Absent,
                "NotIn" => Condition::NotIn(values),
                _ => Condition::In(values),
            };
            requirements.push(Requirement {
                key: expression.key.clone(),
                condition,
            });
        }
        Self(requirements)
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

    /// Whether the selector matches a pod whose template has no labels. Kubernetes adds the
    /// job-name label even to such pods.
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

    /// The selector as in a policy: equalities in `matchLabels`, and all else in
    /// `matchExpressions`.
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

/// For each key, the strictest requirement that all of the workload's pods meet, sorted best first.
fn candidates(own: &BTreeSet<Labels>, others: &[&Labels]) -> Vec<Requirement> {
    let all = own.iter().chain(others.iter().copied());
    let keys: BTreeSet<&String> = all.flat_map(Labels::keys).collect();
    let mut candidates = Vec::new();
    for key in keys {
        if let Some(condition) = strictest_condition(key, own, others) {
            candidates.push(Requirement {
                key: key.clone(),
                condition,
            });
        }
    }
    // `false` sorts first, so the key lists a requirement's drawbacks from worst to mildest.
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

/// The strictest condition on a label that all of the workload's pods meet. `None` if only some of
/// them have the label and no other pod has a different value.
fn strictest_condition(key: &str, own: &BTreeSet<Labels>, others: &[&Labels]) -> Option<Condition> {
    let mut own_values: BTreeSet<String> = own
        .iter()
        .filter_map(|labels| labels.get(key))
        .cloned()
        .collect();
    if own_values.is_empty() {
        return Some(Condition::Absent);
    }
    // If some of the workload's pods lack the label, we can only exclude other pods' values.
    if own.iter().any(|labels| !labels.contains_key(key)) {
        let foreign_values: BTreeSet<String> = others
            .iter()
            .filter_map(|labels| labels.get(key))
            .filter(|value| !own_values.contains(*value))
            .cloned()
            .collect();
        return if foreign_values.is_empty() {
            None
        } else {
            Some(Condition::NotIn(foreign_values))
        };
    }
    // The next run may have another name, so a Job is selected by its name only if it has no other
    // lasting label.
    if JOB_NAMES.contains(&key) {
        // The catalog gives the pods of a CronJob an empty name.
        let is_cron_job = own_values.contains("");
        let has_other_label = own
            .iter()
            .flat_map(Labels::keys)
            .any(|other| other != key && !is_of_release(other));
        if is_cron_job || has_other_label {
            return Some(Condition::Present);
        }
    }
    if own_values.len() == 1 {
        own_values.pop_first().map(Condition::Equal)
    } else {
        Some(Condition::In(own_values))
    }
}

impl Requirement {
    /// Whether the requirement demands a label that the next release keeps.
    fn is_lasting_label(&self) -> bool {
        self.is_positive() && !is_of_release(&self.key)
    }

    /// Whether the requirement demands a label, with one value or with any.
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
