-- The environment in which scripts run. Returns a function that runs one script.
--
-- Two rules make it safe to share an interpreter between clients:
--
-- 1. A script can reach no table that outlives its run. It gets new globals and copies of the libraries, and
--    has no access to function environments, finalizers or the metatable of strings.
-- 2. The budget is checked between Lua instructions, so no C function may run for long. Functions whose time
--    is not bounded by the memory limit are guarded, replaced or left out.

local host = ...

local function copy(source)
  local result = {}
  for name, value in pairs(source) do result[name] = value end
  return result
end

-- Errors

local function finish_pcall(ok, ...)
  if ok then return true, ... end
  local failure = host.caught((...))
  -- As in Redis, `pcall` returns the message of a failed command and not its error table.
  return false, type(failure) == "table" and rawget(failure, "err") or failure
end

local function safe_pcall(...)
  return finish_pcall(pcall(...))
end

-- The real `xpcall` would run the handler inside the hook that enforces the budget, where hooks are off.
local function safe_xpcall(body, handler)
  local function finish(ok, ...)
    if ok then return true, ... end
    return false, (select(2, safe_pcall(handler, host.caught((...)))))
  end
  return finish(pcall(body))
end

-- Strings. The library is changed in place, because `text:find(...)` looks up its method there.

local function check_string(text)
  if type(text) ~= "string" and type(text) ~= "number" then error("string expected, got " .. type(text), 3) end
  return tostring(text)
end

-- Converts a position, which counts from 1 or backwards from the end, to an offset.
local function to_offset(text, position)
  position = math.modf(position or 1)
  if position < 0 then position = #text + position + 1 end
  return math.min(math.max(position - 1, 0), #text)
end

-- A pattern without captures yields the whole match.
local function captures(text, first, last, ...)
  if select("#", ...) > 0 then return ... end
  return first and text:sub(first, last)
end

function string.find(text, pattern, position, is_plain)
  text = check_string(text)
  -- Like Lua, treat a pattern without special characters as plain text, even if it contains a stray `)`.
  is_plain = is_plain or not host.search(pattern, "[$^*+?.([%%-]", 0)
  return (is_plain and host.search_plain or host.search)(text, pattern, to_offset(text, position))
end

function string.match(text, pattern, position)
  text = check_string(text)
  return captures(text, host.search(text, pattern, to_offset(text, position)))
end

function string.gmatch(text, pattern)
  text, pattern = check_string(text), check_string(pattern)
  if pattern:sub(1, 1) == "^" then pattern = "%" .. pattern end
  local offset = 0
  local function advance(first, last, ...)
    if not first then return end
    offset = math.max(first, last)
    return captures(text, first, last, ...)
  end
  return function() return advance(host.search(text, pattern, offset)) end
end

-- Returns what replaces one match of `gsub`.
local function substitute(replacement, whole, ...)
  if type(replacement) == "function" then return replacement(...) or whole end
  if type(replacement) == "table" then return replacement[(...)] or whole end
  if not host.search_plain(replacement, "%", 0) then return replacement end
  local numbered = { [0] = whole, ... }
  return string.gsub(replacement, "%%(.)", function(escaped)
    local index = tonumber(escaped)
    return index and assert(numbered[index], "invalid capture index") or escaped
  end)
end

function string.gsub(text, pattern, replacement, limit)
  text, pattern, limit = check_string(text), check_string(pattern), math.floor(limit or math.huge)
  if pattern:sub(1, 1) == "^" then limit = math.min(limit, 1) end
  local parts, count, copied, offset = {}, 0, 0, 0
  local function replace(first, last, ...)
    if not first then return false end
    parts[2 * count + 1] = text:sub(copied + 1, first - 1)
    parts[2 * count + 2] = substitute(replacement, text:sub(first, last), captures(text, first, last, ...))
    copied, offset = last, math.max(first, last)
    return true
  end
  while count < limit and replace(host.search(text, pattern, offset)) do count = count + 1 end
  return table.concat(parts) .. text:sub(copied + 1), count
end

-- Repeating an empty string allocates nothing, so the memory limit would not stop it.
local rep = string.rep
function string.rep(text, count)
  return text == "" and "" or rep(text, count)
end

string.dump, string.gfind = nil, nil
getmetatable("").__metatable = false

-- Tables

-- The C functions loop up to such an index, or overflow when they subtract it.
local function check_index(index)
  if not (math.abs(index) <= 2 ^ 21) then error("index out of range", 3) end
  return index
end

local safe_table = { getn = table.getn, maxn = table.maxn }

-- Formatting many numbers is slow enough that the budget must be checked after every call.
function safe_table.concat(...)
  local text = table.concat(...)
  host.charge(#text)
  return text
end

-- A table with a few well-placed keys has an enormous length, so lengths are checked too.
function safe_table.insert(list, ...)
  check_index(#list)
  if select("#", ...) == 2 then check_index((...)) end
  return table.insert(list, ...)
end

function safe_table.remove(list, index)
  check_index(#list)
  return table.remove(list, index)
end

-- Every comparison goes through a Lua function, so that it counts against the budget.
function safe_table.sort(list, is_less)
  check_index(#list)
  table.sort(list, function(a, b)
    if is_less then return is_less(a, b) end
    return a < b
  end)
end

local function safe_unpack(list, first, last)
  return unpack(list, check_index(first or 1), check_index(last or #list))
end

-- Determinism

function math.random(low, high)
  if not low then return host.random() end
  if not high then low, high = 1, low end
  low, high = math.floor(low), math.floor(high)
  if low > high then error("bad argument to 'random' (interval is empty)", 2) end
  return low + math.floor(host.random() * (high - low + 1))
end

math.randomseed = host.randomseed

-- Leaves out memory addresses, which would differ when the script is run again.
local function safe_tostring(value)
  local text, kind = tostring(value), type(value)
  if kind ~= "string" and type(text) == "string" and text:sub(1, #kind + 4) == kind .. ": 0x" then
    return kind
  end
  return text
end

-- The Redis API

local redis = { sha1hex = host.sha1hex, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }

function redis.pcall(...)
  return host.command({ ... }, select("#", ...))
end

function redis.call(...)
  local reply = redis.pcall(...)
  if type(reply) == "table" and reply.err then error(reply) end
  return reply
end

function redis.status_reply(text)
  return { ok = check_string(text) }
end

-- A single word is a message, and otherwise the first word is the error code.
function redis.error_reply(text)
  text = check_string(text):match("^%-?(.*)")
  return { err = text:find(" ", 1, true) and text or "ERR " .. text }
end

-- Messages are dropped: a script may run several times, so it cannot have side effects.
function redis.log() end

-- Older scripts ask for their effects to be replicated rather than their code, which is always the case.
function redis.replicate_commands() return true end

-- Every write is replicated, whatever the script asks for.
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
function redis.set_repl() end

redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = host.redis_version, host.redis_version_number

-- The environment

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs,
  next = next, pairs = pairs, rawequal = rawequal, rawget = rawget, rawset = rawset, select = select,
  setmetatable = setmetatable, tonumber = tonumber, type = type,
  pcall = safe_pcall, xpcall = safe_xpcall, tostring = safe_tostring, unpack = safe_unpack,
  math = math, string = string, table = safe_table, redis = redis, server = redis,
  cjson = { encode = host.json_encode, decode = host.json_decode, null = host.json_null },
}

local environment_rules = { __metatable = false }

-- Copies a library on first use, since most scripts need only `redis`.
function environment_rules.__index(environment, name)
  local value = globals[name]
  if value == nil then
    error("Script attempted to access nonexistent global variable '" .. safe_tostring(name) .. "'", 2)
  end
  if type(value) == "table" then value = copy(value) end
  rawset(environment, name, value)
  return value
end

function environment_rules.__newindex()
  error("Attempt to modify a readonly table", 2)
end

return function(script, keys, arguments)
  local environment = { KEYS = keys, ARGV = arguments }
  environment._G = environment
  local ok, result = pcall(setfenv(script, setmetatable(environment, environment_rules)))
  if ok then return result end
  result = host.caught(result)
  if type(result) == "table" and type(rawget(result, "err")) == "string" then return result end
  return { err = "ERR " .. safe_tostring(result) }
end
