-- The start of the general path: the queue of a lock, and the one step that needs nothing else.

local function is_group(record) return record == 'shared' or record == 'permits' end

-- Makes the queue of this lock the current one. Returns the text with which all keys of the lock begin.
local function open_queue(owner_key)
  local base = key_beside(owner_key, '')
  queue_key, leases_key, wishes_key = base .. 'queue', base .. 'leases', base .. 'names'
  return base
end

-- Returns whether this member neither waits nor was withdrawn.
local function is_newcomer(member)
  local scores = call('ZMSCORE', leases_key, member, 'x' .. member)
  return not scores[1] and not scores[2]
end

-- A newcomer's single `wait` behind an exclusive holder has nothing to grant. It ends here, because the parts below start slowly.
-- The result and the answer are as in `lock_dispatch.lua` and `describe_lock`. Other steps remove the dead waiters.
if step_count == 1 and ARGV[1] == 'wait' then
  local owner_key, member, names = KEYS[1], ARGV[2], ARGV[4]
  local record = call('GET', owner_key)
  open_queue(owner_key)
  if record and not is_group(record) and not is_record_of(record, member) and is_newcomer(member) then
    local ticket = enqueue(member, names, true)
    return function() return { record, call('PTTL', owner_key), rank_of(ticket), now } end
  end
end

