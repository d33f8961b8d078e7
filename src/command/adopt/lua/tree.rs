//! The syntax tree. Expressions refer to each other by index, so that dropping a long chain of them does not recurse.

use super::library::Builtin;
use super::value::LuaValue;

/// An index into `Lua::expressions`. Only the parser creates one, so it is always valid.
#[derive(Clone, Copy)]
pub(super) struct ExpressionId(pub(super) usize);

#[derive(Clone)]
pub(super) enum Expression {
    Constant(LuaValue),
    /// `is_outer`: the variable is an upvalue, declared outside the function that uses it. Error messages mention that.
    Variable {
        place: usize,
        is_outer: bool,
    },
    Index(ExpressionId, ExpressionId),
    Call(ExpressionId, Vec<ExpressionId>),
    /// `text:sub(…)`: the string is the first argument.
    Method(Builtin, Vec<ExpressionId>),
    LocalCall(usize, Vec<ExpressionId>),
    /// `pcall` of a local or anonymous function.
    ProtectedCall(usize, Vec<ExpressionId>),
    /// `(expression)`, which keeps only the first of several values.
    Parentheses(ExpressionId),
    Unary(&'static str, ExpressionId),
    Binary(&'static str, ExpressionId, ExpressionId),
    /// A table constructor: values with optional keys.
    Table(Vec<(Option<ExpressionId>, ExpressionId)>),
}

#[derive(Clone)]
pub(super) enum Statement {
    Local(Vec<usize>, Vec<ExpressionId>),
    Assign(Vec<ExpressionId>, Vec<ExpressionId>),
    Call(ExpressionId),
    /// Runs the first block whose condition holds, or else the final block. Without conditions it is `do … end`.
    If(Vec<(ExpressionId, Vec<Statement>)>, Vec<Statement>),
    /// `for i = first, last, step`
    Count(Vec<usize>, Vec<ExpressionId>, Vec<Statement>),
    /// `for i, value in ipairs(list)`, or `pairs(list)` if `is_whole` is set.
    Each {
        variables: Vec<usize>,
        list: ExpressionId,
        is_whole: bool,
        body: Vec<Statement>,
    },
    Break,
    Return(Vec<ExpressionId>),
}

/// A `local function`. Later code can call it, but it is not a value, so it cannot outlive the variables that it
/// captures.
#[derive(Clone)]
pub(super) struct LocalFunction {
    pub(super) parameters: Vec<usize>,
    pub(super) body: Vec<Statement>,
}
