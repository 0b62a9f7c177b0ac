//! Label selectors in a canonical form: two selectors with the same requirements are equal.

use crate::names::StableHash;
use crate::object::{LabeledNode, Labels, are_unknown};
use crate::problem::Reason;
use crate::spec::{LabelRequirement, LabelSelector};

/// Requirements that a set of labels must meet. Without any, everything is selected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Selector(Vec<Requirement>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Requirement {
    key: String,
    condition: Condition,
}

/// The condition that a label's value must meet. The value lists are sorted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Condition {
    In(Vec<String>),
    NotIn(Vec<String>),
    Exists,
    DoesNotExist,
}

impl LabelSelector {
    /// Whether the selector matches an object with these labels. An invalid selector matches
    /// nothing; policy validation reports why.
    pub fn matches(&self, labels: &Labels) -> bool {
        Selector::new(self).is_ok_and(|selector| selector.matches(labels))
    }
}

impl Selector {
    pub fn new(selector: &LabelSelector) -> Result<Self, Reason> {
        let labels = selector.match_labels.iter().flatten();
        let mut requirements: Vec<_> = labels
            .map(|(key, value)| Requirement {
                key: key.clone(),
                condition: Condition::In(vec![value.clone()]),
            })
            .collect();
        for expression in selector.match_expressions.iter().flatten() {
            requirements.push(Requirement {
                key: expression.key.clone(),
                condition: Condition::new(expression)?,
            });
        }
        requirements.sort();
        requirements.dedup();
        Ok(Self(requirements))
    }

    /// Whether the labels meet all requirements. The placeholder labels of a pod that the API
    /// server hasn't reported meet no requirement, not even `NotIn` or `DoesNotExist`.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|Requirement { key, condition }| {
            let value = labels.get(key).map(String::as_str);
            let is_known = value.is_some() || !are_unknown(labels);
            is_known && condition.is_met_by(value)
        })
    }

    pub fn matches_node(&self, node: &LabeledNode) -> bool {
        let mut requirements = self.0.iter();
        requirements.all(|Requirement { key, condition }| condition.is_met_by(node.label(key)))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a label that every selected object must have, and its allowed values. If there are
    /// several, picks the one with the fewest values, which makes the best index key.
    pub fn required_values(&self) -> Option<(&str, &[String])> {
        let lists = self
            .0
            .iter()
            .filter_map(|requirement| match &requirement.condition {
                Condition::In(values) => Some((requirement.key.as_str(), values.as_slice())),
                _ => None,
            });
        lists.min_by_key(|(_, values)| values.len())
    }

    /// Adds the requirements to a hash. Reordering the inputs would change the set names in the
    /// kernel.
    pub fn add_to_hash(&self, hash: &mut StableHash) {
        hash.add_number(self.0.len() as u64);
        for Requirement { key, condition } in &self.0 {
            let (operator, values) = match condition {
                Condition::In(values) => ("In", values.as_slice()),
                Condition::NotIn(values) => ("NotIn", values.as_slice()),
                Condition::Exists => ("Exists", &[][..]),
                Condition::DoesNotExist => ("DoesNotExist", &[][..]),
            };
            hash.add(key);
            hash.add(operator);
            hash.add_number(values.len() as u64);
            for value in values {
                hash.add(value);
            }
        }
    }
}

impl Condition {
    fn new(expression: &LabelRequirement) -> Result<Self, Reason> {
        let mut values = expression.values.clone().unwrap_or_default();
        values.sort();
        values.dedup();
        let key = || expression.key.clone();
        match expression.operator.as_str() {
            "In" | "NotIn" if values.is_empty() => Err(Reason::MissingValues(key())),
            "In" => Ok(Self::In(values)),
            "NotIn" => Ok(Self::NotIn(values)),
            "Exists" | "DoesNotExist" if !values.is_empty() => Err(Reason::UnexpectedValues(key())),
            "Exists" => Ok(Self::Exists),
            "DoesNotExist" => Ok(Self::DoesNotExist),
            operator => Err(Reason::Operator(operator.to_owned())),
        }
    }

    /// Whether a label with this value meets the condition. `None` stands for a missing label.
    fn is_met_by(&self, value: Option<&str>) -> bool {
        let is_in = |values: &[String]| values.iter().any(|listed| Some(listed.as_str()) == value);
        match self {
            Self::In(values) => is_in(values),
            Self::NotIn(values) => !is_in(values),
            Self::Exists => value.is_some(),
            Self::DoesNotExist => value.is_none(),
        }
    }
}
