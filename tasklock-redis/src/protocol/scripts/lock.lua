
-- Steps on locks. One call can have several steps, which run in order. No other client's command runs meanwhile.
--
-- Two clients never hold one lock, because of three rules:
--
--   1. A grant writes the key `owner` only if that key is missing. A group admits a member only if its mode fits (`is_free_for`).
--   2. Only the member in a record can end its lease, and only with its token can it extend the lease or write under it. The
--      exceptions are expiry and `revoke`.
--   3. A lease lasts its ttl from this call, and its holder counts from before it sent the call. A waiter that is notified
--      of a grant has sent no such call. So the waiter must first confirm the grant with a renewal, and counts from that call.
--
-- The wait queue only decides who is next. If it is lost, no rule breaks.
--
-- KEYS: the key `owner` of the lock, for each step. In a cluster, the server must know all keys in advance. So all keys that the
-- steps may need follow: first the fence of each step.
--
-- ARGV: for each step its name and three arguments; `lock_steps.lua` and `lock_rare_steps.lua` list them, and the answers. In a
-- cluster, the last argument is the number in the braces of this slot's inboxes.
--
-- The result is the answer to a single step, or an array with the answers to several steps. There, a failed step has `{message}`.
--
-- The *short path* has the usual steps on an exclusive lock that do not change its queue: the release in this file, the others in
-- `lock_short.lua`. The *general path* can carry out every step, but takes the server twice as long. An uncontended lock takes
-- two calls, which run these commands:
--
--   acquire   EXISTS owner leases            0: the lock has no holder, no waiter and no withdrawn member
--             TIME                           the token is this time in µs, unless the fence is ahead; that costs one more SET
--             SET fence token GET PX month   stores the token, and returns the last one
--             SET owner record NX PX ttl     grants the lock
--   release   EXISTS leases                  0: no waiter needs a notification
--             GET owner                      the record must name this member; the answer is its token
--             DEL owner                      frees the lock
--
-- `../scripts.rs` joins the files in this order, and adds the functions around them. A file sees the locals of the files above
-- it, unless their function has ended.
--
--   layout.lua, lock.lua, tokens.lua, lock_short.lua
--   local function make_general_path()        returns the function that carries out a step
--     queue.lua, lock_enqueue.lua
--     return (function()                      the nesting only makes the script start faster
--       lock_holders.lua
--       return (function()
--         lock_waiters.lua, lock_steps.lua
--         local function add_rare_steps()     adds more functions to `steps`
--           lock_rare_steps.lua
--         end
--         lock_dispatch.lua                   its `return` is the result of `make_general_path`
--       end)()
--     end)()
--   end
--   lock_replicas.lua                         only with the setting `replicas`
--   lock_run.lua                              calls `make_general_path` if a step needs it

-- Returns another key of the lock with this key `owner`.
local function key_beside(owner_key, name) return owner_key:sub(1, -1 - #'owner') .. name end

-- Returns the token, or nothing if the general path has to carry out the release. `is_quiet` says that the lock has no key
-- `leases`, so neither waiters nor withdrawn members.
local function release_without_waiters(owner_key, member, is_quiet)
  if not is_quiet and call('EXISTS', key_beside(owner_key, 'leases')) == 1 then return end
  local record = call('GET', owner_key)
  if not is_record_of(record, member) then return end
  call('DEL', owner_key)
  return token_of(record)
end

-- Lua creates each function anew in every call. A single release ends here, before the functions that it does not need.
local is_single_release = #ARGV < 8 and ARGV[1] == 'leave'
local released_token = is_single_release and release_without_waiters(KEYS[1], ARGV[2])
if released_token then return released_token end
