//! A recursive descent parser with bounded depth. It resolves every name, so an unsupported one is refused before the
//! script runs.

use bytes::Bytes;
use redlock_resp::printable;

use super::lexer::{Lexeme, lexemes, shebang};
use super::library::global;
use super::tree::{Expression, ExpressionId, LocalFunction, Statement};
use super::value::LuaValue;
use super::{Access, Lua, not_lua, too_deep};
use crate::limits::{SCRIPT_DEPTH, SCRIPT_LOCALS};

/// Maximum number of bytes of an unsupported Lua identifier that are quoted in the error message.
const NAME_BYTES: usize = 40;

/// Parses a script, or returns why it is refused.
pub(super) fn parse(text: &Bytes) -> Result<Lua, String> {
    let mut lexemes = lexemes(text)?;
    lexemes.reverse();
    let mut parser = LuaParser { lexemes, line: 1, ..LuaParser::default() };
    parser.lua.access = shebang(text).map(declared_access).transpose()?;
    parser.lua.body = parser.block()?;
    if parser.lexemes.is_empty() { Ok(Lua { text: text.clone(), ..parser.lua }) } else { Err(parser.unexpected()) }
}

/// Parses a script's first line, `#!lua [flags=a,b]`. Returns `ReadOnly` if it has the flag `no-writes`, and otherwise
/// `ReadWrite`; the other Redis flags are accepted and ignored. Fails on any other engine or flag.
fn declared_access(shebang: &[u8]) -> Result<Access, String> {
    const FLAGS: [&[u8]; 5] = [b"", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];
    let malformed = || "its first line is not `#!lua` with optional `flags=` that Redis 7 knows".to_owned();
    let mut words = shebang.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    words.next().filter(|engine| *engine == b"#!lua").ok_or_else(malformed)?;
    let mut access = Access::ReadWrite;
    for word in words {
        for flag in word.strip_prefix(b"flags=").ok_or_else(malformed)?.split(|byte| *byte == b',') {
            match flag {
                b"no-writes" => access = Access::ReadOnly,
                _ if FLAGS.contains(&flag) => {}
                _ => return Err(malformed()),
            }
        }
    }
    Ok(access)
}

/// What a locally declared name refers to.
#[derive(Clone, Copy)]
enum Declared {
    Variable(usize),
    Function(usize),
    /// The name refers to a Lua function whose body is still being parsed. Using it would be recursion, which is not
    /// supported.
    Unfinished,
}

/// Whether a Lua `break` statement is valid in a block, which it is only inside a loop.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Breaks {
    Allowed,
    #[default]
    Forbidden,
}

/// The precedence of the unary operators `not`, `-` and `#`.
const UNARY_BINDING: u8 = 8;

/// Returns the left and right binding power of a binary operator.
fn binding(operator: &str) -> Option<(u8, u8)> {
    Some(match operator {
        "or" => (1, 1),
        "and" => (2, 2),
        "<" | ">" | "<=" | ">=" | "~=" | "==" => (3, 3),
        ".." => (5, 4),
        "+" | "-" => (6, 6),
        "*" | "/" | "//" | "%" => (7, 7),
        "^" => (10, 9),
        _ => return None,
    })
}

#[derive(Default)]
struct LuaParser {
    /// The Lua tokens that have not been parsed yet, each with its line number. They are in reverse order, so that the
    /// next one can be popped.
    lexemes: Vec<(Lexeme, usize)>,
    /// The line of the most recently consumed lexeme.
    line: usize,
    lua: Lua,
    scope: Vec<(Bytes, Declared)>,
    /// The index in `Lua::variables` of the first local of the function being parsed. Variables with lower indexes are
    /// upvalues of that function.
    first_own: usize,
    breaks: Breaks,
    depth: usize,
}

impl LuaParser {
    /// Returns the next Lua token without consuming it if it is a keyword or punctuation, and otherwise an empty
    /// string.
    fn peek(&self) -> &'static str {
        if let Some((Lexeme::Fixed(word), _)) = self.lexemes.last() { word } else { "" }
    }

    fn take(&mut self) -> Option<Lexeme> {
        let (lexeme, line) = self.lexemes.pop()?;
        self.line = line;
        Some(lexeme)
    }

    fn accept(&mut self, word: &str) -> bool {
        self.peek() == word && self.take().is_some()
    }

    fn require(&mut self, word: &str) -> Result<(), String> {
        if self.accept(word) { Ok(()) } else { Err(self.unexpected()) }
    }

    fn unexpected(&self) -> String {
        match self.peek() {
            word @ ("while" | "repeat" | "function" | "...") => format!("it uses `{word}`"),
            _ => not_lua(self.lexemes.last().map_or(self.line, |(_, line)| *line)),
        }
    }

    fn name(&mut self) -> Result<Bytes, String> {
        let Some((Lexeme::Name(name), _)) = self.lexemes.last().cloned() else { return Err(self.unexpected()) };
        self.take();
        Ok(name)
    }

    /// Parses a comma-separated list of one or more items.
    fn list<T>(&mut self, one: fn(&mut Self) -> Result<T, String>) -> Result<Vec<T>, String> {
        let mut all = vec![one(self)?];
        while self.accept(",") {
            all.push(one(self)?);
        }
        Ok(all)
    }

    /// Calls `read` in a nested scope, and fails if the nesting would exceed `SCRIPT_DEPTH`. All recursion in the
    /// parser goes through here.
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, String>) -> Result<T, String> {
        if self.depth == SCRIPT_DEPTH {
            return Err(too_deep());
        }
        let declared = self.scope.len();
        self.depth += 1;
        let read = read(self);
        self.depth -= 1;
        self.scope.truncate(declared);
        read
    }

    fn declare(&mut self, names: Vec<Bytes>) -> Result<Vec<usize>, String> {
        let slots = self.lua.variables.len()..self.lua.variables.len() + names.len();
        for (name, slot) in names.iter().zip(slots.clone()) {
            self.bring_into_scope(name.clone(), Declared::Variable(slot))?;
        }
        self.lua.variables.extend(names);
        Ok(slots.collect())
    }

    fn bring_into_scope(&mut self, name: Bytes, declared: Declared) -> Result<(), String> {
        if self.scope.len() == SCRIPT_LOCALS {
            return Err(format!("it has more than {SCRIPT_LOCALS} local variables"));
        }
        self.scope.push((name, declared));
        Ok(())
    }

    fn declared(&self, name: &Bytes) -> Option<Declared> {
        self.scope.iter().rev().find(|(other, _)| other == name).map(|(_, declared)| *declared)
    }

    fn add(&mut self, expression: Expression) -> ExpressionId {
        self.add_on(self.line, expression)
    }

    fn add_on(&mut self, line: usize, expression: Expression) -> ExpressionId {
        self.lua.expressions.push((expression, line));
        ExpressionId(self.lua.expressions.len() - 1)
    }

    fn is_at_end_of_block(&self) -> bool {
        self.lexemes.is_empty() || matches!(self.peek(), "end" | "else" | "elseif")
    }

    fn block(&mut self) -> Result<Vec<Statement>, String> {
        self.nested(|parser| {
            let mut block = Vec::new();
            while !parser.is_at_end_of_block() && !matches!(block.last(), Some(Statement::Return(_) | Statement::Break))
            {
                if let [.., (Lexeme::Fixed("function"), _), (Lexeme::Fixed("local"), _)] = parser.lexemes[..] {
                    parser.local_function()?;
                } else {
                    block.push(parser.statement()?);
                }
                parser.accept(";");
            }
            Ok(block)
        })
    }

    /// Declares `names` in a new scope and parses a Lua block up to its `end`. `breaks` says whether `break` is allowed
    /// in it. Returns the indexes of the new variables, and the block's statements.
    fn body(&mut self, names: Vec<Bytes>, breaks: Breaks) -> Result<(Vec<usize>, Vec<Statement>), String> {
        let outer = std::mem::replace(&mut self.breaks, breaks);
        let body = self.nested(|parser| Ok((parser.declare(names)?, parser.block()?)))?;
        self.breaks = outer;
        self.require("end").map(|()| body)
    }

    fn local_function(&mut self) -> Result<(), String> {
        self.require("local")?;
        self.require("function")?;
        let name = self.name()?;
        self.bring_into_scope(name.clone(), Declared::Unfinished)?;
        let function = self.function()?;
        self.scope.pop();
        self.bring_into_scope(name, Declared::Function(function))
    }

    /// Parses the parameters and the body of a Lua function, and returns the function's index in `Lua::functions`.
    fn function(&mut self) -> Result<usize, String> {
        self.require("(")?;
        let parameters = if self.peek() == ")" { Vec::new() } else { self.list(Self::name)? };
        self.require(")")?;
        let outer = std::mem::replace(&mut self.first_own, self.lua.variables.len());
        let (parameters, body) = self.body(parameters, Breaks::Forbidden)?;
        self.first_own = outer;
        self.lua.functions.push(LocalFunction { parameters, body });
        Ok(self.lua.functions.len() - 1)
    }

    /// Parses the arguments of `pcall` if the first is a function that the script defines; otherwise consumes nothing
    /// and returns `None`. This interpreter does not treat such functions as values, so this is the only place where
    /// one can be passed.
    fn protected_call(&mut self) -> Result<Option<Expression>, String> {
        let named = match &self.lexemes[..] {
            [.., (Lexeme::Fixed("function"), _), (Lexeme::Fixed("("), _)] => None,
            [.., (Lexeme::Fixed("," | ")"), _), (Lexeme::Name(name), _), (Lexeme::Fixed("("), _)] => {
                let Some(Declared::Function(function)) = self.declared(name) else { return Ok(None) };
                Some(function)
            }
            _ => return Ok(None),
        };
        self.require("(")?;
        self.take();
        let function = named.map_or_else(|| self.function(), Ok)?;
        let arguments = if self.accept(",") { self.list(Self::expression)? } else { Vec::new() };
        self.require(")").map(|()| Some(Expression::ProtectedCall(function, arguments)))
    }

    fn statement(&mut self) -> Result<Statement, String> {
        if self.accept("local") {
            let names = self.list(Self::name)?;
            let values = if self.accept("=") { self.list(Self::expression)? } else { Vec::new() };
            Ok(Statement::Local(self.declare(names)?, values))
        } else if self.accept("if") {
            let mut branches = Vec::new();
            while branches.is_empty() || self.accept("elseif") {
                let condition = self.expression()?;
                self.require("then")?;
                branches.push((condition, self.block()?));
            }
            let otherwise = if self.accept("else") { self.block()? } else { Vec::new() };
            self.require("end").map(|()| Statement::If(branches, otherwise))
        } else if self.accept("do") {
            Ok(Statement::If(Vec::new(), self.body(Vec::new(), self.breaks)?.1))
        } else if self.accept("for") {
            self.for_loop()
        } else if self.breaks == Breaks::Allowed && self.accept("break") {
            Ok(Statement::Break)
        } else if self.accept("return") {
            let is_bare = self.is_at_end_of_block() || self.peek() == ";";
            Ok(Statement::Return(if is_bare { Vec::new() } else { self.list(Self::expression)? }))
        } else {
            self.call_or_assignment()
        }
    }

    fn call_or_assignment(&mut self) -> Result<Statement, String> {
        let targets = self.list(Self::suffixed)?;
        let of = |target: &ExpressionId| &self.lua.expressions[target.0].0;
        if let [call] = &targets[..]
            && matches!(
                of(call),
                Expression::Call(..)
                    | Expression::Method(..)
                    | Expression::LocalCall(..)
                    | Expression::ProtectedCall(..)
            )
        {
            return Ok(Statement::Call(*call));
        }
        if !targets.iter().all(|target| matches!(of(target), Expression::Variable { .. } | Expression::Index(..))) {
            return Err(not_lua(self.line));
        }
        self.require("=")?;
        Ok(Statement::Assign(targets, self.list(Self::expression)?))
    }

    fn for_loop(&mut self) -> Result<Statement, String> {
        let names = self.list(Self::name)?;
        if names.len() == 1 && self.accept("=") {
            let bounds = self.list(Self::expression)?;
            self.require("do")?;
            let (variables, body) = self.body(names, Breaks::Allowed)?;
            return Ok(Statement::NumericFor(variables, bounds, body));
        }
        self.require("in")?;
        let iterator = self.name()?;
        if !matches!(&*iterator, b"ipairs" | b"pairs") || self.declared(&iterator).is_some() {
            return Err("it loops by something else than `ipairs` or `pairs`".to_owned());
        }
        let [list] = self.arguments()?[..] else { return Err(not_lua(self.line)) };
        self.require("do")?;
        let (variables, body) = self.body(names, Breaks::Allowed)?;
        Ok(Statement::GenericFor { variables, list, is_pairs: iterator == "pairs", body })
    }

    fn expression(&mut self) -> Result<ExpressionId, String> {
        self.operation(0)
    }

    /// Parses a Lua expression by precedence climbing, consuming only binary operators whose binding power is above
    /// `than`.
    fn operation(&mut self, than: u8) -> Result<ExpressionId, String> {
        self.nested(|parser| {
            let mut left = parser.operand()?;
            while let Some((_, to_right)) = binding(parser.peek()).filter(|(to_left, _)| *to_left > than) {
                let operator = parser.peek();
                parser.take();
                let right = parser.operation(to_right)?;
                left = parser.add(Expression::Binary(operator, left, right));
            }
            Ok(left)
        })
    }

    fn operand(&mut self) -> Result<ExpressionId, String> {
        let expression = match self.lexemes.last().cloned() {
            Some((Lexeme::Fixed(operator @ ("not" | "-" | "#")), _)) => {
                self.take();
                Expression::Unary(operator, self.operation(UNARY_BINDING)?)
            }
            Some((Lexeme::Constant(value), _)) => {
                self.take();
                Expression::Constant(value)
            }
            Some((Lexeme::Fixed("{"), _)) => self.table()?,
            _ => return self.suffixed(),
        };
        Ok(self.add(expression))
    }

    fn table(&mut self) -> Result<Expression, String> {
        self.require("{")?;
        let mut entries = Vec::new();
        while self.peek() != "}" {
            let key = match self.lexemes[..] {
                [.., (Lexeme::Fixed("="), _), (Lexeme::Name(_), _)] => Some(self.field()?),
                [.., (Lexeme::Fixed("["), _)] => Some(self.between("[", "]")?),
                _ => None,
            };
            if key.is_some() {
                self.require("=")?;
            }
            entries.push((key, self.expression()?));
            if !self.accept(",") && !self.accept(";") {
                break;
            }
        }
        self.require("}").map(|()| Expression::Table(entries))
    }

    /// Parses a field name as a string constant.
    fn field(&mut self) -> Result<ExpressionId, String> {
        self.name().map(|name| self.add(Expression::Constant(LuaValue::Text(name))))
    }

    fn between(&mut self, open: &str, close: &str) -> Result<ExpressionId, String> {
        self.require(open)?;
        let inner = self.expression()?;
        self.require(close).map(|()| inner)
    }

    /// Parses a name or a parenthesized expression, followed by any indexes and calls.
    fn suffixed(&mut self) -> Result<ExpressionId, String> {
        let begin = if self.peek() == "(" { Expression::Parentheses(self.between("(", ")")?) } else { self.named()? };
        let mut left = self.add(begin);
        loop {
            let line = self.line;
            let expression = if self.accept(".") {
                Expression::Index(left, self.field()?)
            } else if self.peek() == "[" {
                Expression::Index(left, self.between("[", "]")?)
            } else if self.accept(":") {
                let name = self.name()?;
                let Some(LuaValue::Function(method)) = global(b"string", &name) else { return Err(uses(&name)) };
                Expression::Method(method, [vec![left], self.arguments()?].concat())
            } else if self.peek() == "(" || self.is_at_bare_argument() {
                Expression::Call(left, self.arguments()?)
            } else {
                return Ok(left);
            };
            left = self.add_on(line, expression);
        }
    }

    fn named(&mut self) -> Result<Expression, String> {
        let name = self.name()?;
        Ok(match (self.declared(&name), global(b"", &name)) {
            (Some(Declared::Variable(slot)), _) => Expression::Variable { slot, is_outer: slot < self.first_own },
            (Some(Declared::Function(slot)), _) => Expression::LocalCall(slot, self.arguments()?),
            (Some(Declared::Unfinished), _) => return Err("a function of it calls itself".to_owned()),
            (None, Some(value)) if name == "pcall" => self.protected_call()?.unwrap_or(Expression::Constant(value)),
            (None, Some(value)) => Expression::Constant(value),
            (None, None) if self.accept(".") => {
                let member = self.name()?;
                Expression::Constant(global(&name, &member).ok_or_else(|| uses(&[&*name, &*member].join(&b'.')))?)
            }
            (None, None) => return Err(uses(&name)),
        })
    }

    /// Whether a string literal or a table constructor follows. Lua accepts either as a call argument without
    /// parentheses.
    fn is_at_bare_argument(&self) -> bool {
        matches!(self.lexemes.last(), Some((Lexeme::Fixed("{") | Lexeme::Constant(LuaValue::Text(_)), _)))
    }

    fn arguments(&mut self) -> Result<Vec<ExpressionId>, String> {
        if self.is_at_bare_argument() {
            return Ok(vec![self.operand()?]);
        }
        self.require("(")?;
        let arguments = if self.peek() == ")" { Vec::new() } else { self.list(Self::expression)? };
        self.require(")").map(|()| arguments)
    }
}

fn uses(name: &[u8]) -> String {
    format!("it uses `{}`", printable(name, NAME_BYTES))
}
