//! The kubectl plugin as a standalone binary.

fn main() -> std::process::ExitCode {
    kubectl_heddle::run()
}
