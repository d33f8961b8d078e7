//! A tree-walking interpreter with a step budget and a depth limit.

use std::cmp::Ordering;

use bytes::Bytes;
use redlock_resp::glob::PatternSet;
use redlock_resp::{CommandError, Reply};

use super::library::{Builtin, global, protected};
use super::tree::{Expression, ExpressionId, Statement};
use super::value::{LuaTable, LuaValue, first, truncated};
use super::{Access, Halt, Invocation, Lua, gaps, too_deep};
use crate::limits::{SCRIPT_DEPTH, SCRIPT_STEP_BYTES, SCRIPT_STEPS};
use crate::one_key::OneKey;

/// How the execution of a block of Lua statements ended: normally, by `break`, or by `return`.
enum BlockEnd {
    Normal,
    Break,
    Return(Vec<LuaValue>),
}

/// The values of an expression. Only a call can have another number than one, so the others allocate no list.
enum Values {
    One(LuaValue),
    List(Vec<LuaValue>),
}

impl Values {
    fn as_slice(&self) -> &[LuaValue] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::List(values) => values,
        }
    }

    fn into_first(self) -> LuaValue {
        match self {
            Self::One(value) => value,
            Self::List(values) => first(values),
        }
    }

    fn append_to(self, list: &mut Vec<LuaValue>) {
        match self {
            Self::One(value) => list.push(value),
            Self::List(values) => list.extend(values),
        }
    }
}

pub(super) struct Evaluation<'a, 'key> {
    lua: &'a Lua,
    pub(super) access: Access,
    pub(super) patterns: &'a PatternSet,
    /// Whether the script has called `SELECT`. If so, its later writes to other keys are refused, because the proxy
    /// would send them to the client's database instead of the selected one.
    pub(super) has_selected: bool,
    pub(super) key: &'a mut OneKey<'key>,
    variables: Vec<LuaValue>,
    /// All Lua tables that this run of the script has created; table values are indexes into this list. The first two
    /// are `KEYS` and `ARGV`.
    pub(super) tables: Vec<LuaTable>,
    steps: usize,
    depth: usize,
    /// The current line number, for error messages.
    pub(super) line: usize,
}

impl<'a, 'key> Evaluation<'a, 'key> {
    pub(super) fn new(lua: &'a Lua, call: &'a Invocation, key: &'a mut OneKey<'key>) -> Self {
        let list = |words: &[Bytes]| LuaTable::of(words.iter().cloned().map(LuaValue::Text).collect());
        let access = lua.access.unwrap_or(call.access);
        let variables = vec![LuaValue::Nil; lua.variables.len()];
        let tables = vec![list(&call.keys), list(&call.arguments)];
        Self {
            lua,
            access,
            patterns: &call.patterns,
            has_selected: false,
            key,
            variables,
            tables,
            steps: 0,
            depth: 0,
            line: 1,
        }
    }

    pub(super) fn spend(&mut self, steps: usize) -> Result<(), Halt> {
        self.steps += steps;
        if self.steps > SCRIPT_STEPS {
            return Err(Halt::Unsupported(format!("it takes more than {SCRIPT_STEPS} steps")));
        }
        Ok(())
    }

    /// Charges one step of the script's execution budget per `SCRIPT_STEP_BYTES` bytes if `value` is a string, since
    /// operations on a string take time proportional to its length.
    pub(super) fn charge_for(&mut self, value: &LuaValue) -> Result<(), Halt> {
        self.spend(if let LuaValue::Text(text) = value { text.len() / SCRIPT_STEP_BYTES } else { 0 })
    }

    /// Calls `run` with the nesting depth increased by one, and charges one step of the script's execution budget.
    /// Fails if the depth or step limit is exceeded. All recursion and every loop iteration go through here.
    pub(super) fn nested<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Halt>) -> Result<T, Halt> {
        if self.depth == SCRIPT_DEPTH {
            return Err(Halt::Unsupported(too_deep()));
        }
        self.spend(1)?;
        self.depth += 1;
        let ended = run(self);
        self.depth -= 1;
        ended
    }

    fn error(&self, message: impl AsRef<[u8]>) -> Halt {
        Halt::Raised([format!("user_script:{}: ", self.line).as_bytes(), message.as_ref()].concat().into())
    }

    /// Builds Lua's error for an operand of the wrong type, such as `attempt to index local 'x' (a nil value)`.
    /// `operation` is what was attempted, such as `index`, and `from` is the expression that produced `value`.
    fn operand_error(&self, operation: &str, mut from: ExpressionId, value: &LuaValue) -> Halt {
        while let Expression::Parentheses(inner) = self.lua.expressions[from.0].0 {
            from = inner;
        }
        let (origin, name): (_, &[u8]) = match &self.lua.expressions[from.0].0 {
            Expression::Variable { slot, is_outer } => {
                (if *is_outer { "upvalue" } else { "local" }, &self.lua.variables[*slot])
            }
            Expression::Constant(LuaValue::Table(slot)) => ("global", if *slot == 0 { b"KEYS" } else { b"ARGV" }),
            Expression::Index(_, key) => match &self.lua.expressions[key.0].0 {
                Expression::Constant(LuaValue::Text(name)) => ("field", name),
                _ => ("field", b"?"),
            },
            _ => return self.error(format!("attempt to {operation} a {} value", value.kind())),
        };
        self.error(format!(
            "attempt to {operation} {origin} '{}' (a {} value)",
            String::from_utf8_lossy(name),
            value.kind()
        ))
    }

    pub(super) fn allocate(&mut self, table: LuaTable) -> LuaValue {
        self.tables.push(table);
        LuaValue::Table(self.tables.len() - 1)
    }

    /// Allocates the Lua table for a Redis status or error reply, `{ok = text}` or `{err = text}`. `name` is `ok` or
    /// `err`.
    pub(super) fn allocate_status_table(&mut self, name: &'static str, text: impl Into<Bytes>) -> LuaValue {
        self.allocate(LuaTable { list: Vec::new(), fields: [(name.into(), LuaValue::Text(text.into()))].into() })
    }

    pub(super) fn length(&mut self, table: usize) -> Result<usize, Halt> {
        self.spend(self.tables[table].list.len())?;
        let list = &self.tables[table].list;
        let length = list.iter().take_while(|value| **value != LuaValue::Nil).count();
        if list.iter().skip(length).all(|value| *value == LuaValue::Nil) { Ok(length) } else { Err(gaps()) }
    }

    fn bind(&mut self, variables: &[usize], values: Vec<LuaValue>) -> Result<(), Halt> {
        let mut values = values.into_iter();
        for slot in variables {
            self.variables[*slot] = values.next().unwrap_or_default();
        }
        self.spend(variables.len())
    }

    pub(super) fn returned(&mut self, body: &[Statement]) -> Result<Vec<LuaValue>, Halt> {
        Ok(if let BlockEnd::Return(values) = self.block(body)? { values } else { Vec::new() })
    }

    fn block(&mut self, block: &[Statement]) -> Result<BlockEnd, Halt> {
        self.nested(|run| {
            for statement in block {
                match run.statement(statement)? {
                    BlockEnd::Normal => {}
                    end => return Ok(end),
                }
            }
            Ok(BlockEnd::Normal)
        })
    }

    fn statement(&mut self, statement: &Statement) -> Result<BlockEnd, Halt> {
        match statement {
            Statement::Local(variables, values) => {
                let values = self.all(values)?;
                self.bind(variables, values).map(|()| BlockEnd::Normal)
            }
            Statement::Assign(targets, values) => self.assign(targets, values).map(|()| BlockEnd::Normal),
            Statement::Call(call) => self.values(*call).map(|_| BlockEnd::Normal),
            Statement::If(branches, otherwise) => {
                for (condition, block) in branches {
                    if self.value(*condition)?.is_true() {
                        return self.block(block);
                    }
                }
                self.block(otherwise)
            }
            Statement::NumericFor(variables, bounds, body) => {
                let bounds: Result<Vec<_>, _> = bounds.iter().map(|bound| Ok(self.value(*bound)?.number())).collect();
                let (begin, end, step) = match bounds?[..] {
                    [Some(begin), Some(end)] => (begin, end, 1.0),
                    [Some(begin), Some(end), Some(step)] => (begin, end, step),
                    _ => return Err(Halt::Unsupported("it counts by what is no number".to_owned())),
                };
                let mut number = begin - step;
                self.repeat(variables, body, |_| {
                    number += step;
                    (if step > 0.0 { number <= end } else { number >= end }).then(|| vec![LuaValue::Number(number)])
                })
            }
            Statement::GenericFor { variables, list, is_pairs, body } => {
                // Lua does not specify the order in which `pairs` visits string keys.
                let table = match self.value(*list)? {
                    LuaValue::Table(table) if !is_pairs || self.tables[table].fields.is_empty() => table,
                    _ => return Err(Halt::Unsupported("it loops over what is no list".to_owned())),
                };
                let mut indexes = (1..).map(LuaValue::count);
                self.length(table)?;
                self.repeat(variables, body, |run| {
                    let index = indexes.next()?;
                    let value = run.tables[table].get(&index);
                    (value != LuaValue::Nil).then(|| vec![index, value])
                })
            }
            Statement::Break => Ok(BlockEnd::Break),
            Statement::Return(values) => self.all(values).map(BlockEnd::Return),
        }
    }

    fn repeat(
        &mut self,
        variables: &[usize],
        body: &[Statement],
        mut next: impl FnMut(&Self) -> Option<Vec<LuaValue>>,
    ) -> Result<BlockEnd, Halt> {
        while let Some(values) = next(self) {
            self.bind(variables, values)?;
            match self.block(body)? {
                BlockEnd::Normal => {}
                BlockEnd::Break => break,
                end @ BlockEnd::Return(_) => return Ok(end),
            }
        }
        Ok(BlockEnd::Normal)
    }

    /// Runs a multiple assignment. All expressions are evaluated before any target is assigned.
    fn assign(&mut self, targets: &[ExpressionId], values: &[ExpressionId]) -> Result<(), Halt> {
        let mut indexed = Vec::new();
        for target in targets {
            if let Expression::Index(table, key) = self.lua.expressions[target.0].0 {
                indexed.push((table, self.value(table)?, self.value(key)?));
            }
        }
        let mut values = self.all(values)?;
        values.resize(targets.len(), LuaValue::Nil);
        for (target, value) in targets.iter().zip(values).rev() {
            if let Expression::Variable { slot, .. } = self.lua.expressions[target.0].0 {
                self.variables[slot] = value;
            } else if let Some((from, table, key)) = indexed.pop() {
                let LuaValue::Table(table) = table else { return Err(self.operand_error("index", from, &table)) };
                value.require_known()?;
                self.tables[table].set(key, value)?;
            }
        }
        self.spend(targets.len())
    }

    /// Evaluates a Lua expression list, such as a call's arguments. As in Lua, the last expression contributes all its
    /// values, and each of the others exactly one.
    fn all(&mut self, expressions: &[ExpressionId]) -> Result<Vec<LuaValue>, Halt> {
        let Some((last, others)) = expressions.split_last() else { return Ok(Vec::new()) };
        let mut values = Vec::with_capacity(expressions.len());
        for other in others {
            values.push(self.value(*other)?);
        }
        self.values(*last)?.append_to(&mut values);
        Ok(values)
    }

    fn value(&mut self, expression: ExpressionId) -> Result<LuaValue, Halt> {
        let value = self.values(expression)?.into_first();
        value.require_known().map(|()| value)
    }

    fn values(&mut self, expression: ExpressionId) -> Result<Values, Halt> {
        let (expression, line) = &self.lua.expressions[expression.0];
        let values = self.nested(|run| run.expression(expression, *line))?;
        values.as_slice().iter().try_for_each(|value| self.charge_for(value))?;
        self.line = *line;
        Ok(values)
    }

    fn expression(&mut self, expression: &Expression, line: usize) -> Result<Values, Halt> {
        let value = match *expression {
            Expression::Constant(ref value) => value.clone(),
            Expression::Variable { slot, .. } => self.variables[slot].clone(),
            Expression::Parentheses(inner) => self.value(inner)?,
            Expression::Index(from, key) => match (self.value(from)?, self.value(key)?) {
                (LuaValue::Table(table), key) => self.tables[table].get(&key),
                (LuaValue::Text(_), key) => key.text().and_then(|name| global(b"string", &name)).unwrap_or_default(),
                (other, _) => return Err(self.operand_error("index", from, &other)),
            },
            Expression::Call(from, ref arguments) => {
                let function = self.value(from)?;
                let arguments = self.all(arguments)?;
                self.line = line;
                let LuaValue::Function(builtin) = function else {
                    return Err(self.operand_error("call", from, &function));
                };
                return self.call_from_script(builtin, &arguments).map(Values::List);
            }
            Expression::Method(builtin, ref from) => {
                let arguments = self.all(from)?;
                arguments.iter().try_for_each(LuaValue::require_known)?;
                self.line = line;
                return match from.first().zip(arguments.first()) {
                    Some((from, other)) if !matches!(other, LuaValue::Text(_)) => {
                        Err(self.operand_error("index", *from, other))
                    }
                    _ => self.call_from_script(builtin, &arguments).map(Values::List),
                };
            }
            Expression::LocalCall(function, ref arguments) => {
                let arguments = self.all(arguments)?;
                return self.call_local(function, arguments).map(Values::List);
            }
            Expression::ProtectedCall(function, ref arguments) => {
                let arguments = self.all(arguments)?;
                return protected(self.call_local(function, arguments)).map(Values::List);
            }
            Expression::Unary(operator, operand) => self.unary(operator, operand, line)?,
            Expression::Binary(operator, left, right) => self.binary(operator, [left, right], line)?,
            Expression::Table(ref entries) => self.table(entries)?,
        };
        Ok(Values::One(value))
    }

    fn call_local(&mut self, function: usize, arguments: Vec<LuaValue>) -> Result<Vec<LuaValue>, Halt> {
        let function = &self.lua.functions[function];
        self.bind(&function.parameters, arguments)?;
        self.returned(&function.body)
    }

    /// Calls a Lua library function from script code, and prefixes any error that it raises with the line number of the
    /// call. This matches Lua, which omits the prefix only if the function is called by `pcall`.
    fn call_from_script(&mut self, builtin: Builtin, arguments: &[LuaValue]) -> Result<Vec<LuaValue>, Halt> {
        arguments.iter().try_for_each(LuaValue::require_known)?;
        if arguments.contains(&LuaValue::Opaque) {
            return Err(Halt::ErrorReply(CommandError::WrongType.to_string()));
        }
        self.call(builtin, arguments).map_err(|halt| match halt {
            Halt::Raised(message) => self.error(message),
            other => other,
        })
    }

    fn table(&mut self, entries: &[(Option<ExpressionId>, ExpressionId)]) -> Result<LuaValue, Halt> {
        let mut table = LuaTable::default();
        for (count, (key, value)) in (1..).zip(entries) {
            match key.map(|key| self.value(key)).transpose()? {
                Some(key @ LuaValue::Text(_)) => table.set(key, self.value(*value)?)?,
                Some(_) => return Err(Halt::Unsupported("it writes a table with keys that are no names".to_owned())),
                None if count == entries.len() => self.values(*value)?.append_to(&mut table.list),
                None => table.list.push(self.value(*value)?),
            }
        }
        table.list.iter().try_for_each(LuaValue::require_known)?;
        Ok(self.allocate(table))
    }

    fn unary(&mut self, operator: &str, from: ExpressionId, line: usize) -> Result<LuaValue, Halt> {
        let value = self.value(from)?;
        self.line = line;
        Ok(match (operator, &value) {
            ("not", _) => LuaValue::Boolean(!value.is_true()),
            ("#", LuaValue::Text(text)) => LuaValue::count(text.len()),
            ("#", LuaValue::Table(table)) => LuaValue::count(self.length(*table)?),
            ("#", _) => return Err(self.operand_error("get length of", from, &value)),
            _ => LuaValue::Number(
                -value.number().ok_or_else(|| self.operand_error("perform arithmetic on", from, &value))?,
            ),
        })
    }

    fn binary(&mut self, operator: &str, from: [ExpressionId; 2], line: usize) -> Result<LuaValue, Halt> {
        let left = self.value(from[0])?;
        if operator == if left.is_true() { "or" } else { "and" } {
            return Ok(left);
        }
        let right = self.value(from[1])?;
        self.line = line;
        let text = |from, value: &LuaValue| value.text().ok_or_else(|| self.operand_error("concatenate", from, value));
        let number = |from, value: &LuaValue| {
            value.number().ok_or_else(|| self.operand_error("perform arithmetic on", from, value))
        };
        Ok(match operator {
            "and" | "or" => right,
            "==" | "~=" => LuaValue::Boolean((left == right) == (operator == "==")),
            "<" | "<=" => self.is_less(&left, &right, operator == "<=")?,
            ">" | ">=" => self.is_less(&right, &left, operator == ">=")?,
            ".." => LuaValue::Text([text(from[0], &left)?, text(from[1], &right)?].concat().into()),
            _ => {
                let left = number(from[0], &left)?;
                let right = number(from[1], &right)?;
                LuaValue::Number(match operator {
                    "+" => left + right,
                    "-" => left - right,
                    "*" => left * right,
                    "/" => left / right,
                    // Lua 5.4 raises an error for integers and not for floats, which are not distinguished here.
                    "//" if right == 0.0 => return Err(Halt::Unsupported("it divides by zero".to_owned())),
                    "//" => (left / right).floor(),
                    "%" => left - (left / right).floor() * right,
                    _ => left.powf(right),
                })
            }
        })
    }

    fn is_less(&self, left: &LuaValue, right: &LuaValue, or_equal: bool) -> Result<LuaValue, Halt> {
        let order = match (left, right) {
            (LuaValue::Number(left), LuaValue::Number(right)) => left.partial_cmp(right),
            (LuaValue::Text(left), LuaValue::Text(right)) => left.partial_cmp(right),
            _ if left.kind() == right.kind() => {
                return Err(self.error(format!("attempt to compare two {} values", left.kind())));
            }
            _ => return Err(self.error(format!("attempt to compare {} with {}", left.kind(), right.kind()))),
        };
        Ok(LuaValue::Boolean(order.is_some_and(if or_equal { Ordering::is_le } else { Ordering::is_lt })))
    }

    /// Converts the script's return value to a reply.
    pub(super) fn reply(&mut self, value: &LuaValue) -> Result<Reply, Halt> {
        self.charge_for(value)?;
        let table = match value {
            LuaValue::Nil | LuaValue::Boolean(false) | LuaValue::Function(_) => return Ok(Reply::Null),
            LuaValue::Unknown(_) => return value.require_known().map(|()| Reply::Null),
            LuaValue::Opaque => return Ok(CommandError::WrongType.into()),
            LuaValue::Boolean(true) => return Ok(Reply::Integer(1)),
            LuaValue::Number(number) => return Ok(Reply::Integer(truncated(*number))),
            LuaValue::Text(text) => return Ok(Reply::Bulk(text.clone())),
            LuaValue::Table(table) => &self.tables[*table],
        };
        if let Some(text) = table.line("err") {
            return self.spend(text.len() / SCRIPT_STEP_BYTES).map(|()| Reply::Error(text.into()));
        }
        if let Some(text) = table.line("ok") {
            return self.spend(text.len() / SCRIPT_STEP_BYTES).map(|()| Reply::Status(text.into()));
        }
        let of_resp3 = ["map", "set", "double", "big_number", "verbatim_string"];
        if let Some(name) = of_resp3.iter().find(|name| table.fields.contains_key(name.as_bytes())) {
            return Err(Halt::Unsupported(format!("it answers with a `{name}`")));
        }
        let parts: Vec<_> = table.list.iter().take_while(|part| **part != LuaValue::Nil).cloned().collect();
        parts.iter().map(|part| self.nested(|run| run.reply(part))).collect::<Result<_, _>>().map(Reply::Array)
    }
}
