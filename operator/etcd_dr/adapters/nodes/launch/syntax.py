"""Parses the POSIX shell language, plus the bash arrays and `[[` tests that are common in start scripts.

Any other syntax raises `Untraceable`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from etcd_dr.adapters.nodes.launch.values import UNKNOWN, Untraceable

_BLANKS = re.compile(r"(?:[ \t]|\\\n)*(?:#[^\n]*)?")
_RESERVED_WORD = re.compile(
    r"(?:if|then|elif|else|fi|for|while|until|do|done|case|esac|in|function|\[\[|[{}!])(?![^\s;&|()<>])"
)
_CLOSING_WORDS = ("then", "elif", "else", "fi", "do", "done", "esac", "}")
_FUNCTION = re.compile(r"function\s+([\w-]+)(?:\s*\(\s*\))?|([\w-]+)\s*\(\s*\)")
_REDIRECTION = re.compile(r"\d*(<<<|<<-?|&>>?|>>|>&|<&|>\||<>|>|<)")
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)(\+?)=")
_PARAMETER = re.compile(r"[A-Za-z_]\w*|[\d@*#?$!-]")
_BRACED_PARAMETER = re.compile(r"(\w+(?:\[[@*]\])?|[@*#])(:?[-=+?]|(?=\}))")
_WORD_END = " \t\n;&|()<>"
DECLARATIONS = ("export", "local", "declare", "typeset", "readonly")


@dataclass(frozen=True, slots=True)
class Text:
    text: str
    is_quoted: bool


@dataclass(frozen=True, slots=True)
class Parameter:
    """`$name` or `${name}`, optionally with an operator such as `:-` and its operand."""

    name: str
    is_quoted: bool
    operator: str = ""
    operand: Word = ()


@dataclass(frozen=True, slots=True)
class Substitution:
    """A command substitution. `body` is empty for other expansions whose value is unknown."""

    body: Script
    is_quoted: bool


Word = tuple[Text | Parameter | Substitution, ...]


@dataclass(frozen=True, slots=True)
class Assignment:
    name: str
    words: tuple[Word, ...]
    appends: bool = False
    is_array: bool = False


@dataclass(frozen=True, slots=True)
class Simple:
    """A simple command. `declared` contains the assignments that follow a command such as `export`."""

    assignments: tuple[Assignment, ...]
    words: tuple[Word, ...]
    declared: tuple[Assignment, ...] = ()


@dataclass(frozen=True, slots=True)
class Redirected:
    """A command and the files that its output is written to."""

    body: Node
    targets: tuple[Word, ...]


@dataclass(frozen=True, slots=True)
class Branch:
    """An `if` statement, or an `&&` or `||` list. A missing branch keeps the condition's exit status."""

    condition: Script
    on_success: Script
    on_failure: Script


@dataclass(frozen=True, slots=True)
class Negation:
    body: Node


@dataclass(frozen=True, slots=True)
class CommandGroup:
    body: Script
    is_subshell: bool


@dataclass(frozen=True, slots=True)
class WhileLoop:
    condition: Script
    body: Script


@dataclass(frozen=True, slots=True)
class ForLoop:
    name: str
    words: tuple[Word, ...]
    body: Script


@dataclass(frozen=True, slots=True)
class Case:
    subject: Word
    arms: tuple[tuple[tuple[Word, ...], Script], ...]


@dataclass(frozen=True, slots=True)
class Function:
    name: str
    body: Node


Node = Simple | Redirected | Branch | Negation | CommandGroup | WhileLoop | ForLoop | Case | Function
Script = tuple[Node, ...]
_SUCCESS = Simple((), ())


def parse_script(source: str) -> Script:
    parser = _Parser(source)
    script = parser.script()
    if parser.position < len(source):
        raise parser.unsupported()
    return script


class _Parser:
    def __init__(self, source: str) -> None:
        self._source = source
        self.position = 0
        self._here_documents: list[str] = []

    def unsupported(self) -> Untraceable:
        line = self._source.count("\n", 0, self.position) + 1
        return Untraceable(f"line {line} of a shell script uses syntax that etcd-dr cannot follow")

    def script(self) -> Script:
        nodes: list[Node] = []
        while True:
            self._skip_lines()
            if self._at(")", ";;") or self.position == len(self._source) or self._reserved() in _CLOSING_WORDS:
                return tuple(nodes)
            node = self._and_or()
            if self._accept("&"):
                node = CommandGroup((node,), is_subshell=True)
            elif not self._at(";;"):
                self._accept(";")
            nodes.append(node)

    def _and_or(self) -> Node:
        node = self._pipeline()
        while self._at("&&", "||"):
            is_and = self._at("&&")
            self.position += 2
            self._skip_lines()
            right = (self._pipeline(),)
            node = Branch((node,), right, ()) if is_and else Branch((node,), (), right)
        return node

    def _pipeline(self) -> Node:
        if self._accept_word("!"):
            return Negation(self._pipeline())
        commands = [self._command()]
        while not self._at("||") and (self._accept("|&") or self._accept("|")):
            self._skip_lines()
            commands.append(self._command())
        if len(commands) == 1:
            return commands[0]
        return CommandGroup(tuple(CommandGroup((command,), is_subshell=True) for command in commands), is_subshell=True)

    def _command(self) -> Node:
        self._skip_blanks()
        if match := self._match(_FUNCTION):
            self._skip_lines()
            return Function(match[1] or match[2], self._command())
        targets: list[Word] = []
        node = self._compound() or self._simple(targets)
        while self._redirection(targets):
            pass
        return Redirected(node, tuple(targets)) if targets else node

    def _compound(self) -> Node | None:
        if self._at("(("):
            raise self.unsupported()
        if self._accept("("):
            return CommandGroup(self._script_until(")"), is_subshell=True)
        keyword = self._reserved()
        self.position += len(keyword)
        match keyword:
            case "":
                return None
            case "{":
                return CommandGroup(self._script_until("}"), is_subshell=False)
            case "if":
                return self._if()
            case "while" | "until":
                condition = self._script_until("do")
                if keyword == "until":
                    condition = (Negation(CommandGroup(condition, is_subshell=False)),)
                return WhileLoop(condition, self._script_until("done"))
            case "for":
                return self._for()
            case "case":
                return self._case()
            case "[[":
                return self._extended_test()
        raise self.unsupported()

    def _if(self) -> Branch:
        condition = self._script_until("then")
        on_success = self.script()
        if self._accept_word("elif"):
            return Branch(condition, on_success, (self._if(),))
        self._accept_word("else")
        return Branch(condition, on_success, self._script_until("fi") or (_SUCCESS,))

    def _for(self) -> ForLoop:
        self._skip_blanks()
        name = self._match(_PARAMETER)
        words = self.words() if self._accept_word("in") else ((Parameter("@", is_quoted=True),),)
        self._accept(";")
        if name is None or self._script_until("do"):
            raise self.unsupported()
        return ForLoop(name[0], words, self._script_until("done"))

    def _case(self) -> Case:
        subject = self._word()
        self._skip_lines()
        self._expect("in")
        arms = []
        self._skip_lines()
        while not self._accept_word("esac"):
            self._accept("(")
            patterns = [self._word()]
            while self._accept("|"):
                patterns.append(self._word())
            self._expect(")")
            arms.append((tuple(patterns), self.script()))
            self._accept(";;")
            self._skip_lines()
        return Case(subject, tuple(arms))

    def _extended_test(self) -> Simple:
        end = self._source.find(" ]]", self.position)
        if end < 0:
            raise self.unsupported()
        expression = self._source[self.position : end]
        self.position = end + len(" ]]")
        is_plain = not re.search(r"[&|()<>*?\n]|\[", expression)
        words = _Parser(expression).words() if is_plain else ((Text(UNKNOWN, is_quoted=True),),)
        # Words are not split inside `[[`.
        quoted = ((Parameter("", is_quoted=True, operator="-", operand=word),) for word in words)
        return Simple((), ((Text("test", is_quoted=False),), *quoted))

    def _simple(self, targets: list[Word]) -> Simple:
        start = self.position
        assignments: list[Assignment] = []
        declared: list[Assignment] = []
        words: list[Word] = []
        while True:
            if self._redirection(targets):
                continue
            is_declaration = bool(words) and words[0] in [(Text(name, is_quoted=False),) for name in DECLARATIONS]
            if (not words or is_declaration) and (match := self._match(_ASSIGNMENT)):
                (declared if words else assignments).append(self._assignment(match[1], appends=bool(match[2])))
            elif word := self._word():
                words.append(word)
            elif self.position == start or self._at("("):
                raise self.unsupported()
            else:
                return Simple(tuple(assignments), tuple(words), tuple(declared))

    def _assignment(self, name: str, *, appends: bool) -> Assignment:
        if not self._source.startswith("(", self.position):
            return Assignment(name, (self._parts(_WORD_END, is_quoted=False),), appends)
        self.position += 1
        words: list[Word] = []
        self._skip_lines()
        while line := self.words():
            words += line
            self._skip_lines()
        self._expect(")")
        return Assignment(name, tuple(words), appends, is_array=True)

    def _redirection(self, targets: list[Word]) -> bool:
        self._skip_blanks()
        match = self._match(_REDIRECTION)
        if match is None:
            return False
        if self._accept(">(") or self._accept("<("):
            self._script_until(")")
            return True
        word = self._word()
        if not word:
            raise self.unsupported()
        if match[1] in ("<<", "<<-"):
            self._here_documents.append("".join(part.text for part in word if isinstance(part, Text)))
        elif ">" in match[1]:
            targets.append(word)
        return True

    def words(self) -> tuple[Word, ...]:
        return tuple(iter(self._word, ()))

    def _word(self) -> Word:
        self._skip_blanks()
        return self._parts(_WORD_END, is_quoted=False)

    def _parts(self, end: str, *, is_quoted: bool) -> Word:
        parts: list[Text | Parameter | Substitution] = []
        literal = re.compile(f"[^{re.escape(end)}\\\\$`\"']+|['$]")
        while self.position < len(self._source) and (character := self._source[self.position]) not in end:
            following = self._source[self.position + 1 : self.position + 2]
            if character == "\\":
                self.position += 1 + len(following)
                if following != "\n":
                    keeps_backslash = is_quoted and following not in '$`"\\'
                    parts.append(Text(f"\\{following}" if keeps_backslash else following, is_quoted=True))
            elif character == "'" and not is_quoted:
                parts.append(Text(self._enclosed("'"), is_quoted=True))
            elif character == '"':
                self.position += 1
                parts += self._parts('"', is_quoted=True) or [Text("", is_quoted=True)]
                self._expect('"')
            elif character == "`":
                parts.append(Substitution(parse_script(self._enclosed("`")), is_quoted))
            elif character == "$" and (expansion := self._expansion(is_quoted=is_quoted)) is not None:
                parts.append(expansion)
            elif match := self._match(literal):
                parts.append(Text(match[0], is_quoted))
        return tuple(parts)

    def _expansion(self, *, is_quoted: bool) -> Parameter | Substitution | None:
        start = self.position
        self.position += 1
        if self._source.startswith("((", self.position):
            self._skip_arithmetic()
            return Substitution((), is_quoted)
        if self._source.startswith("(", self.position):
            self.position += 1
            return Substitution(self._script_until(")"), is_quoted)
        if self._source.startswith("{", self.position):
            self.position += 1
            match = self._match(_BRACED_PARAMETER)
            operand = self._parts("}", is_quoted=is_quoted)
            if not self._accept("}"):
                raise self.unsupported()
            return Parameter(match[1], is_quoted, match[2], operand) if match else Substitution((), is_quoted)
        if self._source.startswith("'", self.position) and not is_quoted:  # dash and bash read $'...' differently
            self._enclosed("'")
            return Substitution((), is_quoted)
        if match := self._match(_PARAMETER):
            return Parameter(match[0], is_quoted)
        self.position = start
        return None

    def _skip_arithmetic(self) -> None:
        depth = 0
        for index in range(self.position, len(self._source)):
            depth += {"(": 1, ")": -1}.get(self._source[index], 0)
            if self._source[index] == "=":  # may assign a variable
                break
            if depth == 0:
                self.position = index + 1
                return
        raise self.unsupported()

    def _enclosed(self, quote: str) -> str:
        end = self._source.find(quote, self.position + 1)
        if end < 0:
            raise self.unsupported()
        text = self._source[self.position + 1 : end]
        self.position = end + 1
        return text

    def _script_until(self, closing: str) -> Script:
        script = self.script()
        self._expect(closing)
        return script

    def _expect(self, text: str) -> None:
        if not self._accept(text):
            raise self.unsupported()

    def _reserved(self) -> str:
        self._skip_blanks()
        match = _RESERVED_WORD.match(self._source, self.position)
        return match[0] if match else ""

    def _accept_word(self, word: str) -> bool:
        return self._reserved() == word and self._accept(word)

    def _accept(self, text: str) -> bool:
        is_next = self._at(text)
        if is_next:
            self.position += len(text)
        return is_next

    def _at(self, *texts: str) -> bool:
        self._skip_blanks()
        return self._source.startswith(texts, self.position)

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        match = pattern.match(self._source, self.position)
        if match is not None:
            self.position = match.end()
        return match

    def _skip_blanks(self) -> None:
        self._match(_BLANKS)

    def _skip_lines(self) -> None:
        while self._accept("\n"):
            for delimiter in self._here_documents:
                if not self._match(re.compile(rf"(?s).*?^\t*{re.escape(delimiter)}$\n?", re.MULTILINE)):
                    raise self.unsupported()
            self._here_documents.clear()
