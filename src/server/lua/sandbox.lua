-- Turns Lua's standard environment into that of scripts. It runs once, fills the real globals, and returns the compiler.
--
-- Lua 5.1 has no read-only tables. So scripts see empty proxies, and functions that ignore metatables have wrappers.
-- The hook cannot interrupt C code. So each C function that can run long, or catch an error, has a wrapper too.
--
-- A local has the name of the C function that it holds, because Lua puts that name into error messages.

local helpers, globals = ...
local check, caught, expect_elements = helpers.check, helpers.caught, helpers.expect_elements
local expect_concat, expect_coroutine = helpers.expect_concat, helpers.expect_coroutine

local collectgarbage, error, load, next, pairs, pcall = collectgarbage, error, load, next, pairs, pcall
local rawget, rawset, select, setmetatable = rawget, rawset, select, setmetatable
local tonumber, type, unpack = tonumber, type, unpack
local create, resume = coroutine.create, coroutine.resume
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local format, sub = string.format, string.sub

-- As in patched versions of Redis, there is no `getfenv`, `setfenv` or `newproxy`.
for _, name in ipairs {
  "_VERSION", "assert", "bit", "cjson", "coroutine", "error", "gcinfo", "getmetatable", "ipairs", "math", "rawequal",
  "redis", "select", "string", "table", "tonumber", "tostring", "type",
} do
  globals[name] = _G[name]
end

local function expect(kind, value, number, name)
  if type(value) ~= kind then
    error(format("bad argument #%d to '%s' (%s expected, got %s)", number, name, kind, type(value)))
  end
end

-- Read-only tables.

local READ_ONLY = "Attempt to modify a readonly table"
-- The real table behind each proxy.
local behind = {}

local function refuse()
  error(READ_ONLY)
end

local function protect(real, proxy, metatable)
  behind[proxy] = real
  return setmetatable(proxy, { __index = real, __newindex = refuse, __metatable = metatable or false })
end

function globals.rawset(t, ...)
  if behind[t] then error(READ_ONLY, 0) end
  return rawset(t, ...)
end

function globals.setmetatable(t, ...)
  if behind[t] then error(READ_ONLY, 0) end
  return setmetatable(t, ...)
end

function globals.rawget(t, ...)
  return rawget(behind[t] or t, ...)
end

local function next_of_any(t, key)
  return next(behind[t] or t, key)
end
globals.next = next_of_any

function globals.pairs(t)
  if behind[t] then return next_of_any, t, nil end
  return pairs(t)
end

-- Catching errors. `caught` raises the error again if the script has to stop.

local function finish(ok, ...)
  if ok then return true, ... end
  return false, caught((...))
end

local function finish_pcall(ok, ...)
  if ok then return true, ... end
  local problem = caught((...))
  local text = type(problem) == "table" and problem.err
  return false, (type(text) == "string" or type(text) == "number") and text or problem
end

function globals.pcall(...)
  return finish_pcall(pcall(...))
end

-- The handler runs after the stack has unwound. Lua's own `xpcall` would run it inside the hook, where hooks are off.
local function finish_xpcall(handler, ok, ...)
  if ok then return true, ... end
  local handled, result = finish(pcall(handler, caught((...))))
  if handled then return false, result end
  return false, "error in error handling"
end

function globals.xpcall(body, handler)
  return finish_xpcall(handler, pcall(body))
end

function coroutine.create(...)
  expect_coroutine()
  return create(...)
end

function coroutine.resume(...)
  return finish(resume(...))
end

local function finish_wrap(ok, ...)
  if ok then return ... end
  error(caught((...)))
end

function coroutine.wrap(...)
  expect_coroutine()
  local thread = create(...)
  return function(...)
    return finish_wrap(resume(thread, ...))
  end
end

-- Compiling. Some sources take quadratic time, so the compiler gets small pieces, with a check before each.

local PIECE = 512

local function compile(source, name)
  local at
  local function read()
    check()
    -- With a space in front, no source is taken for bytecode.
    if not at then
      at = 1
      return " "
    end
    at = at + PIECE
    return sub(source, at - PIECE, at - 1)
  end
  local compiled, problem = load(read, name)
  if compiled then return compiled end
  return nil, caught(problem)
end

-- With long tokens (`digits.rs`). The source is first compiled as it is, so that a syntax error quotes the script.
if helpers.convert_operands then
  local compile_unchanged = compile
  function compile(source, name)
    local compiled, problem = compile_unchanged(source, name)
    if not compiled then return nil, problem end
    local converted = helpers.convert_operands(source)
    if converted == source then return compiled end
    return compile_unchanged(converted, name)
  end
end

local function loadstring(source, name)
  if type(source) == "number" then source = source .. "" end
  expect("string", source, 1, "loadstring")
  expect_concat()
  -- The name has to be on the stack while `load` reads, or the collector can free it. Lua cuts it at a zero byte.
  return compile(source, format("%.99s", name or source))
end
globals.loadstring = loadstring

function globals.load(read, name)
  expect("function", read, 1, "load")
  local pieces = {}
  while true do
    local ok, piece = finish(pcall(read))
    if not ok then return nil, piece end
    if piece == nil or piece == "" then return loadstring(concat(pieces), name or "=(load)") end
    if type(piece) ~= "string" and type(piece) ~= "number" then return nil, "reader function must return a string" end
    pieces[#pieces + 1] = piece
  end
end

-- C functions that can run long.

-- A call that handles less than this is not worth a check.
local FEW_ELEMENTS, FEW_BYTES = 256, 4096

local function checked(text)
  if #text > FEW_BYTES then check() end
  return text
end

function string.format(...)
  return checked(format(...))
end

function table.concat(...)
  local text = concat(...)
  check()
  return text
end

-- A table with holes can have a length of billions, and a position can be negative.
local function expect_shift(t, position)
  position = tonumber(position)
  if type(t) == "table" and position then
    if not (position > -2 ^ 31 and position < 2 ^ 31) then error("position out of bounds") end
    if #t - position > FEW_ELEMENTS then expect_elements(#t - position) end
  end
end

function table.insert(t, ...)
  if behind[t] then error(READ_ONLY, 0) end
  if select("#", ...) == 2 then expect_shift(t, (...)) end
  return insert(t, ...)
end

function table.remove(t, position)
  if position then expect_shift(t, position) end
  return remove(t, position)
end

local function less(a, b)
  return a < b
end

-- The order is always a Lua function, so that the hook runs.
function table.sort(t, order)
  if order == nil then return sort(t, less) end
  expect("function", order, 2, "sort")
  return sort(t, function(a, b) return (order(a, b)) end)
end

function table.foreach(t, visit)
  expect("table", t, 1, "foreach")
  for key, value in next_of_any, t do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function table.foreachi(t, visit)
  expect("table", t, 1, "foreachi")
  for index = 1, #t do
    local result = visit(index, rawget(t, index))
    if result ~= nil then return result end
  end
end

-- Lua's own count of the results can overflow (CVE-2025-46817).
function globals.unpack(t, first, last)
  if not (first or last) then return unpack(t) end
  local from, to = tonumber(first) or 1, tonumber(last) or type(t) == "table" and #t or 0
  if not (from > -2 ^ 31 and from < 2 ^ 31 and to > -2 ^ 31 and to < 2 ^ 31 and to - from < 2 ^ 30) then
    error("too many results to unpack")
  end
  return unpack(t, first, last)
end

-- The settings of the collector would outlive the run.
local IGNORED = { stop = 0, restart = 0, setpause = 200, setstepmul = 200 }

function globals.collectgarbage(option, size)
  if IGNORED[option] then return IGNORED[option] end
  if option ~= "count" and option ~= "step" and option ~= "collect" and option ~= nil then
    error(format("bad argument #1 to 'collectgarbage' (invalid option '%s')", option))
  end
  local result = collectgarbage(option, size and 0)
  check()
  return result
end

local gmatch = helpers.gmatch

function string.gmatch(text, pattern)
  gmatch(text, pattern)
  local at = 0
  local function advance(to, ...)
    at = to or at
    return ...
  end
  return function()
    return advance(gmatch(text, pattern, at))
  end
end
string.gfind = string.gmatch

-- Nothing loads the result: `compile` takes no bytecode.
local dump = string.dump

function string.dump(...)
  return checked(dump(...))
end

-- Locking up. `_G` itself becomes a proxy, since it is the environment of all code that is compiled later.

local opaque = protect({}, {})
for name, value in pairs(globals) do
  if type(value) == "table" then globals[name] = protect(value, {}) end
end
globals.server, globals._G = globals.redis, _G
getmetatable("").__metatable = protect({ __index = globals.string }, {})

setmetatable(globals, {
  __index = function(_, name)
    if type(name) ~= "string" and type(name) ~= "number" then name = type(name) end
    error("Script attempted to access nonexistent global variable '" .. name .. "'")
  end,
})
local environment = _G
for name in pairs(environment) do
  environment[name] = nil
end
protect(globals, environment, opaque)

return compile
