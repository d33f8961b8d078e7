//! The syntax tree. Expressions refer to each other by index, so that dropping a long chain of them does not recurse.

use super::library::Builtin;
use super::value::LuaValue;

/// An expression, by its place in `Lua::expressions`. Only the parser makes one, so it is always there.
#[derive(Clone, Copy)]
pub(super) struct ExpressionId(pub(super) usize);

#[derive(Clone)]
pub(super) enum Expression {
    Constant(LuaValue),
    /// `is_outer`: it is declared outside of the function that uses it, which an error says.
    Variable {
        place: usize,
        is_outer: bool,
    },
    Index(ExpressionId, ExpressionId),
    Call(ExpressionId, Vec<ExpressionId>),
    /// `text:sub(…)`: the text is the first argument.
    Method(Builtin, Vec<ExpressionId>),
    LocalCall(usize, Vec<ExpressionId>),
    /// `pcall` of a local or anonymous function.
    ProtectedCall(usize, Vec<ExpressionId>),
    /// Of several values the first.
    Parentheses(ExpressionId),
    Unary(&'static str, ExpressionId),
    Binary(&'static str, ExpressionId, ExpressionId),
    /// Values, some with their keys.
    Table(Vec<(Option<ExpressionId>, ExpressionId)>),
}

#[derive(Clone)]
pub(super) enum Statement {
    Local(Vec<usize>, Vec<ExpressionId>),
    Assign(Vec<ExpressionId>, Vec<ExpressionId>),
    Call(ExpressionId),
    /// The first block whose condition holds, or the last. Without conditions it is `do … end`.
    If(Vec<(ExpressionId, Vec<Statement>)>, Vec<Statement>),
    /// `for i = first, last, step`
    Count(Vec<usize>, Vec<ExpressionId>, Vec<Statement>),
    /// `for i, value in ipairs(list)`; `is_whole`: by `pairs`.
    Each {
        variables: Vec<usize>,
        list: ExpressionId,
        is_whole: bool,
        body: Vec<Statement>,
    },
    Break,
    Return(Vec<ExpressionId>),
}

/// A `local function`. It can be called by those behind it and is no value, so it outlives nothing that it refers to.
#[derive(Clone)]
pub(super) struct LocalFunction {
    pub(super) parameters: Vec<usize>,
    pub(super) body: Vec<Statement>,
}
