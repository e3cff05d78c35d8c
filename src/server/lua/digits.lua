-- Makes the C functions that take numbers as strings use all digits of a long integer (`digits.rs`). It runs before
-- `sandbox.lua`, and returns the function that converts a value.
--
-- A local has the name of the C function that it holds, because Lua puts that name into error messages.

local LEAST, MOST = ...

local assert, error, rawget, select, tonumber, tostring = assert, error, rawget, select, tonumber, tostring
local type, unpack, concat, modf = type, unpack, table.concat, math.modf
local byte, find, format, len = string.byte, string.find, string.format, string.len
local lower, reverse, sub, upper = string.lower, string.reverse, string.sub, string.upper

local function digits(value)
  if type(value) ~= "number" then return value end
  local size = value < 0 and -value or value
  if size >= LEAST and size <= MOST and size % 1 == 0 then return format("%.0f", value) end
  return value
end

-- Converts the first argument, and keeps the number of arguments.
local function first(...)
  if type((...)) ~= "number" then return ... end
  return digits((...)), select(2, ...)
end

function _G.tostring(...) return tostring(first(...)) end
function string.byte(...) return byte(first(...)) end
function string.len(...) return len(first(...)) end
function string.lower(...) return lower(first(...)) end
function string.reverse(...) return reverse(first(...)) end
function string.sub(...) return sub(first(...)) end
function string.upper(...) return upper(first(...)) end

-- For `%d` and the like, Lua turns the digits into the same number again.
function string.format(...)
  local values, count = { ... }, select("#", ...)
  for index = 1, count do
    values[index] = digits(values[index])
  end
  return format(unpack(values, 1, count))
end

-- The first call checks the arguments. A long integer shows in its result as e+14 or e+15.
function table.concat(...)
  local text = concat(...)
  if not find(text, "e+1", 1, true) then return text end
  local t, separator, from, to = ...
  local copy = {}
  for index = modf(from or 1), (modf(to or #t)) do
    copy[index] = digits(rawget(t, index))
  end
  return concat(copy, digits(separator), from, to or #t)
end

function _G.assert(...)
  local holds, message = ...
  if not holds and message then assert(holds, digits(message)) end
  return assert(...)
end

-- At level 0 the message stays a number. Other levels have to skip this function.
function _G.error(message, level)
  local number = level == nil and 1 or tonumber(level)
  if number and number >= 1 then error(digits(message), number + 1) end
  error(message, level)
end

return digits
