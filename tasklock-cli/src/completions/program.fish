# Completes the program after `--`, and its arguments.
function __fish_tasklock_program
    set -l words (commandline -opc)
    set -l dashes (contains --index -- -- $words)
    or return
    set -e words[1..$dashes]
    set -l line (string escape -- $words) (commandline -ct)
    complete --do-complete "$line"
end

complete -c tasklock -n "__fish_tasklock_using_subcommand run once schedule leader shards spare; and contains -- -- (commandline -opc)" -f -a "(__fish_tasklock_program)"
