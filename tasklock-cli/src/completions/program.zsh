# Completes the program after `--`, and its arguments. Fails before that.
_tasklock_program() {
    local -i dashes=${words[(i)--]}
    (( dashes < CURRENT && ${words[(i)(run|once|schedule|leader|shards|spare)]} < dashes )) || return 1
    shift $dashes words
    (( CURRENT -= dashes ))
    _normal
    return 0
}
