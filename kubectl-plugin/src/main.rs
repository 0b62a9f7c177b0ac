//! The kubectl plugin as a program of its own.

fn main() -> std::process::ExitCode {
    kubectl_heddle::run()
}
