//! The syntax tree. Expressions refer to each other by index, so that dropping a long chain of them does not recurse.

use super::library::Builtin;
use super::value::LuaValue;

/// An index into `Lua::expressions`. Only the parser creates one, so it is always valid.
#[derive(Clone, Copy)]
pub(super) struct ExpressionId(pub(super) usize);

#[derive(Clone)]
pub(super) enum Expression {
    Constant(LuaValue),
    /// A use of a Lua local variable, whose index in `Lua::variables` is `slot`. `is_outer` is true for an upvalue,
    /// which is declared outside the function that uses it; Lua's error messages make that distinction.
    Variable {
        slot: usize,
        is_outer: bool,
    },
    Index(ExpressionId, ExpressionId),
    Call(ExpressionId, Vec<ExpressionId>),
    /// A string method call such as `text:sub(…)`: the library function and its arguments, of which the string is the
    /// first.
    Method(Builtin, Vec<ExpressionId>),
    LocalCall(usize, Vec<ExpressionId>),
    /// A `pcall` of a function that the script defines. Holds the function's index in `Lua::functions`, and the
    /// arguments.
    ProtectedCall(usize, Vec<ExpressionId>),
    /// A Lua expression in parentheses, which truncate multiple return values to the first.
    Parentheses(ExpressionId),
    Unary(&'static str, ExpressionId),
    Binary(&'static str, ExpressionId, ExpressionId),
    /// A Lua table constructor, `{…}`. Each entry is an optional key and a value.
    Table(Vec<(Option<ExpressionId>, ExpressionId)>),
}

#[derive(Clone)]
pub(super) enum Statement {
    Local(Vec<usize>, Vec<ExpressionId>),
    Assign(Vec<ExpressionId>, Vec<ExpressionId>),
    Call(ExpressionId),
    /// A Lua `if` statement: the condition and block of each `if` or `elseif` branch, and the `else` block. A `do …
    /// end` block is represented as an `else` block without branches.
    If(Vec<(ExpressionId, Vec<Statement>)>, Vec<Statement>),
    /// A numeric Lua loop, `for i = first, last, step`. Holds the loop variable's index, the two or three range
    /// expressions, and the body.
    NumericFor(Vec<usize>, Vec<ExpressionId>, Vec<Statement>),
    /// A generic Lua loop: `for i, value in ipairs(list)`, or the same with `pairs(list)` if `is_pairs` is set.
    GenericFor {
        variables: Vec<usize>,
        list: ExpressionId,
        is_pairs: bool,
        body: Vec<Statement>,
    },
    Break,
    Return(Vec<ExpressionId>),
}

/// A function that a Lua script defines. Later code can call it, but this interpreter does not treat it as a value, so
/// it cannot outlive the variables that it captures.
#[derive(Clone)]
pub(super) struct LocalFunction {
    pub(super) parameters: Vec<usize>,
    pub(super) body: Vec<Statement>,
}
