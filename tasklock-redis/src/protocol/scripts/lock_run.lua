
-- Runs the steps of this call that the short path has left. `lock.lua` shows where `make_general_path` comes from.

local is_all_or_none = ARGV[1]:find('^all')
if step_count == 1 and not is_all_or_none then return make_general_path()(1) end

local function error_answer(failure) return { type(failure) == 'table' and failure.err or tostring(failure) } end
local answers, last_begun, run_general_path = {}, 0, nil
if is_all_or_none then
  local has_succeeded, result = pcall(make_general_path(), 1)
  for step = 1, step_count do answers[step] = has_succeeded and result[step] or error_answer(result) end
  return step_count == 1 and answers[1] or answers
end

-- One command shows whether all locks to acquire or release are without waiters. That holds until the general path runs.
local leases_keys = {}
for step = 1, step_count do
  local name = ARGV[step * 4 - 3]
  if name == 'leave' or is_acquisition(name) then leases_keys[#leases_keys + 1] = key_beside(KEYS[step], 'leases') end
end
local are_quiet = #leases_keys > 1 and redis.pcall('EXISTS', unpack(leases_keys)) == 0

-- Carries out the remaining steps, until one of them fails. The loop below continues behind the failed step.
local function run_remaining_steps()
  while last_begun < step_count do
    last_begun = last_begun + 1
    local answer = run_short_path(last_begun, are_quiet)
    if not answer then
      save_fence()
      are_quiet, run_general_path = false, run_general_path or make_general_path()
      answer = run_general_path(last_begun)
    end
    answers[last_begun] = answer
  end
end
while last_begun < step_count do
  local has_succeeded, failure = pcall(run_remaining_steps)
  if not has_succeeded then answers[last_begun] = error_answer(failure) end
end
save_fence()
return answers
