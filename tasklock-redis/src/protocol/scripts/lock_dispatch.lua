
-- The result of `make_general_path`: a function that carries out one step, or the steps `all` together. Rust defines
-- `make_general_path` and `add_rare_steps` around the files, as `lock.lua` shows.

slot_tag = ARGV[step_count * 4 + 1]

return function(step)
  local name, first, second, third, word = arguments_of(step)
  if not steps[name] then add_rare_steps() end
  if name ~= 'all' then open_lock(step) end
  return steps[name](first, second, third, word)
end
